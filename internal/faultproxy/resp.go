package faultproxy

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Limits of the parser. They are those of Redis or larger; they only keep a
// broken peer from making the proxy allocate without end.
const (
	maxLine   = 1 << 20
	maxLength = 512 << 20
	maxDepth  = 64
)

// errProtocol is wrapped by every error that says the bytes are not RESP, as
// opposed to errors of the connection.
var errProtocol = errors.New("faultproxy: not valid RESP")

// frame is one value of RESP, without its attributes.
type frame struct {
	typ      byte
	text     string  // of a string or a number
	elements []frame // of an aggregate
}

// kind is the first element of an array or a push, which tells the messages of pub/sub apart.
func (f frame) kind() string {
	if len(f.elements) == 0 || f.typ != '*' && f.typ != '>' {
		return ""
	}
	return strings.ToLower(f.elements[0].text)
}

// readFrame reads one message. It returns the exact bytes that it has read, also with
// an error, so that they can be passed on unchanged.
func readFrame(in *bufio.Reader) (f frame, raw []byte, err error) {
	p := parser{in: in}
	if f, err = p.value(0); errors.Is(err, io.EOF) && p.raw.Len() > 0 {
		err = io.ErrUnexpectedEOF
	}
	return f, p.raw.Bytes(), err
}

// readRequest reads one command. Empty commands (a blank line, "*0"), to which
// no server replies, come back with no args.
func readRequest(in *bufio.Reader) (args []string, raw []byte, err error) {
	if first, err := in.Peek(1); err == nil && first[0] != '*' {
		// An inline command. Quoting is not undone: the words are only looked at.
		p := parser{in: in}
		line, err := p.line()
		return strings.Fields(line), p.raw.Bytes(), err
	}
	f, raw, err := readFrame(in)
	for _, word := range f.elements {
		if word.typ != '$' {
			return nil, raw, fmt.Errorf("%w: request element %q is no bulk string", errProtocol, word.text)
		}
		args = append(args, word.text)
	}
	return args, raw, err
}

// parser reads one message and keeps its bytes.
type parser struct {
	in  *bufio.Reader
	raw bytes.Buffer
}

// value reads one value with everything nested in it.
func (p *parser) value(depth int) (f frame, err error) {
	line, err := p.line()
	if err != nil {
		return f, err
	}
	if line == "" || depth > maxDepth {
		return f, fmt.Errorf("%w: empty line, or nested too deep", errProtocol)
	}
	f.typ = line[0]
	n, notNumber := strconv.Atoi(line[1:])
	is := func(types string) bool { return strings.IndexByte(types, f.typ) >= 0 }
	switch {
	case is("+-:_#,("):
		f.text = line[1:]
	case !is("$!=*~>%|") || notNumber != nil || n < -1 || n > maxLength:
		err = fmt.Errorf("%w: unknown type or bad length in %q", errProtocol, line)
	case n == -1: // null
	case is("$!="):
		f.text, err = p.bulk(n)
	case is("%|"): // pairs
		f.elements, err = p.values(2*n, depth+1)
	default:
		f.elements, err = p.values(n, depth+1)
	}
	if err == nil && is("|") { // attributes stand before the value they belong to
		return p.value(depth + 1)
	}
	return f, err
}

func (p *parser) values(n, depth int) (all []frame, err error) {
	for range n {
		f, err := p.value(depth)
		if err != nil {
			return nil, err
		}
		all = append(all, f)
	}
	return all, nil
}

// line reads to the end of a line and returns it without the line break.
func (p *parser) line() (string, error) {
	for start := p.raw.Len(); p.raw.Len()-start <= maxLine; {
		part, err := p.in.ReadSlice('\n')
		p.raw.Write(part)
		if !errors.Is(err, bufio.ErrBufferFull) {
			return string(bytes.TrimRight(p.raw.Bytes()[start:], "\r\n")), err
		}
	}
	return "", fmt.Errorf("%w: line too long", errProtocol)
}

// bulk reads n bytes and the line break after them. A length that is a lie does not cost its memory.
func (p *parser) bulk(n int) (string, error) {
	start := p.raw.Len()
	if _, err := io.CopyN(&p.raw, p.in, int64(n)+2); err != nil {
		return "", err
	}
	text, ok := bytes.CutSuffix(p.raw.Bytes()[start:], []byte("\r\n"))
	if !ok {
		return "", fmt.Errorf("%w: string of %d bytes does not end there", errProtocol, n)
	}
	return string(text), nil
}
