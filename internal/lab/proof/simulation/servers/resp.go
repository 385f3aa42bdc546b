package servers

import (
	"bytes"
	"fmt"
	"strconv"
)

// The replies that are no nil, int64, string or list.
type (
	status  string
	refusal string
	encoded []byte
)

func (r refusal) Error() string { return string(r) }

// decode returns the first command in data, or nil if that is not complete.
func decode(data []byte) (args []string, rest []byte) {
	length := func() int {
		line, after, ok := bytes.Cut(data, []byte("\r\n"))
		if !ok {
			return -1
		}
		n, _ := strconv.Atoi(string(line[1:])) // the clients are our own
		data = after
		return n
	}
	for range length() {
		n := length()
		if n < 0 || len(data) < n+2 {
			return nil, nil
		}
		args, data = append(args, string(data[:n])), data[n+2:]
	}
	return args, data
}

// encode appends a reply in RESP2.
func encode(out []byte, reply any) []byte {
	switch v := reply.(type) {
	case nil:
		return append(out, "$-1\r\n"...)
	case encoded:
		return append(out, v...)
	case error:
		return fmt.Appendf(out, "-%v\r\n", v)
	case int64:
		return fmt.Appendf(out, ":%d\r\n", v)
	case string:
		return fmt.Appendf(out, "$%d\r\n%s\r\n", len(v), v)
	case []any:
		out = fmt.Appendf(out, "*%d\r\n", len(v))
		for _, x := range v {
			out = encode(out, x)
		}
		return out
	}
	return fmt.Appendf(out, "+%v\r\n", reply)
}
