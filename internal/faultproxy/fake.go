package faultproxy

import (
	"bytes"
	"strconv"
	"strings"
	"testing"
)

// NewFake starts a proxy that has no server and answers every command itself,
// and closes it when the test ends.
//
// The handler gets the words of a command and returns the bytes of the reply;
// [ErrorReply] and its like make them. If it returns nil, HELLO is answered
// with the error of a server that does not know it, so that clients use RESP2,
// CLIENT with OK, and any other command never. Calls for one connection come
// one after the other, those for different connections at the same time. The
// handler must return for Close to return.
func NewFake(t testing.TB, handler func(cmd []string) []byte) *Proxy {
	t.Helper()
	answer := func(cmd []string) []byte {
		if reply := handler(cmd); reply != nil {
			return reply
		}
		return defaultReply(cmd[0])
	}
	p := New(t, "")
	p.Inject(Rule{Match: func([]string) bool { return true }, Do: Action{kind: actRefuse, answer: answer}})
	return p
}

func defaultReply(name string) []byte {
	switch strings.ToUpper(name) {
	case "HELLO":
		return ErrorReply("ERR unknown command 'HELLO'")
	case "CLIENT":
		return SimpleReply("OK")
	}
	return nil
}

// ErrorReply is an error. The text begins with the error code and has no dash
// before it.
func ErrorReply(text string) []byte { return []byte("-" + oneLine(text) + "\r\n") }

// SimpleReply is a simple string such as OK.
func SimpleReply(s string) []byte { return []byte("+" + oneLine(s) + "\r\n") }

// BulkReply is a bulk string.
func BulkReply(s string) []byte {
	return []byte("$" + strconv.Itoa(len(s)) + "\r\n" + s + "\r\n")
}

// NilReply is the null of RESP2, which RESP3 clients understand too.
func NilReply() []byte { return []byte("$-1\r\n") }

// IntReply is an integer.
func IntReply(n int64) []byte { return []byte(":" + strconv.FormatInt(n, 10) + "\r\n") }

// ArrayReply is an array of replies.
func ArrayReply(elements ...[]byte) []byte {
	head := []byte("*" + strconv.Itoa(len(elements)) + "\r\n")
	return append(head, bytes.Join(elements, nil)...)
}
