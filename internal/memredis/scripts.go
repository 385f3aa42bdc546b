package memredis

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/lua"
)

// entry is a value with its end.
type entry struct {
	text string
	hash bool      // it is no text
	end  time.Time // zero: none
}

var errWrongType = errors.New("WRONGTYPE Operation against a key holding the wrong kind of value")

// get returns a key that has not ended; nil: there is none. mu is held, as for all that follows.
func (s *Server) get(key string) *entry {
	e := s.keys[key]
	if e != nil && !e.end.IsZero() && !e.end.After(s.now()) {
		delete(s.keys, key)
		return nil
	}
	return e
}

// set writes a text, without an end if ttl is 0.
func (s *Server) set(key, text string, ttl time.Duration) {
	s.calls["set"]++
	e := &entry{text: text}
	if ttl > 0 {
		e.end = s.now().Add(ttl)
	}
	s.keys[key] = e
}

// pttl returns what is left of a key in ms, -1 if it has no end.
func (s *Server) pttl(e *entry) int64 {
	if e.end.IsZero() {
		return -1
	}
	return e.end.Sub(s.now()).Milliseconds()
}

// raise makes what is left at least ttl.
func (s *Server) raise(e *entry, ttl time.Duration) {
	s.calls["pexpire"]++
	if end := s.now().Add(ttl); !e.end.IsZero() && e.end.Before(end) {
		e.end = end
	}
}

// number reads a counter; 0 if there is none, bad if it is no number.
func (s *Server) number(key string, bad float64) (float64, error) {
	e := s.get(key)
	switch {
	case e == nil:
		return 0, nil
	case e.hash:
		return 0, errWrongType
	}
	n, err := strconv.ParseFloat(e.text, 64)
	if err != nil {
		n = bad
	}
	return n, nil
}

// counter returns the greater of a fence counter and the floor.
func (s *Server) counter(fence, floor string, bad float64) (float64, error) {
	a, err := s.number(fence, bad)
	b, err2 := s.number(floor, bad)
	return max(a, b), errors.Join(err, err2)
}

func (s *Server) micros() float64 { return float64(s.now().UnixMicro()) }

func ms(text string) time.Duration { return time.Duration(toNumber(text)) * time.Millisecond }

func toNumber(text string) float64 {
	n, _ := strconv.ParseFloat(text, 64)
	return n
}

func digits(n float64) string { return strconv.FormatFloat(n, 'f', 0, 64) }

// script is one of those that a majority needs. It returns what the server answers: int64, string, []any or an error.
type script struct {
	text string // which it begins with
	run  func(s *Server, keys, args []string) any
}

var scripts = []*script{
	{lua.Take, (*Server).take}, {lua.Accept, (*Server).accept}, {lua.Keep, (*Server).keep}, {lua.Renew, (*Server).renew},
	{lua.Extend, (*Server).extend}, {lua.GiveUp, (*Server).giveUp}, {lua.Floor, (*Server).floor},
}

// find returns the script of a text.
func find(text string) *script {
	for _, x := range scripts {
		if strings.HasPrefix(text, x.text) {
			return x
		}
	}
	return &script{text, func(s *Server, keys, args []string) any { // as Lua, which is slower
		if s.lua == nil {
			s.lua = NewInterpreter(func(command []string) any { return s.do(command[0], command[1:]) })
		}
		return s.lua.Run(s.lua.Compile(text), keys, args)
	}}
}

// Eval runs a script by its text, known or not.
func (s *Server) Eval(text string, keys, args []string) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return find(text).run(s, keys, args)
}

// Knows reports whether a script was loaded since the latest restart.
func (s *Server) Knows(digest string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known[digest] != nil
}

// Load makes scripts known, unless the server has been restarted since it was id.
func (s *Server) Load(id string, texts ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, text := range texts {
		if s.id == id {
			s.learn(text)
		}
	}
	return s.id == id
}

// take is take.lua.
func (s *Server) take(keys, args []string) any {
	switch e := s.get(keys[0]); {
	case e == nil:
		s.set(keys[0], args[0], ms(args[1]))
		return int64(1)
	case e.hash:
		return errWrongType
	case e.text == args[0]:
		return []any{int64(2)}
	default:
		return []any{int64(0), e.text, s.pttl(e)}
	}
}

// accept is accept.lua.
func (s *Server) accept(keys, args []string) any {
	e := s.get(keys[0])
	if e != nil && e.hash {
		return errWrongType
	}
	if e != nil && e.text == args[0] {
		return []any{int64(2)}
	}
	counter, err := s.counter(keys[1], keys[2], math.Inf(1))
	token := toNumber(args[2])
	switch {
	case err != nil:
		return errWrongType
	case math.IsInf(counter, 1):
		return errors.New("ERR the fence counter or the floor is not a number")
	case e != nil:
		return []any{int64(0), e.text, s.pttl(e), digits(counter)}
	case counter >= token:
		return []any{int64(-1), digits(counter)}
	case token > s.micros()+toNumber(args[3]):
		return []any{int64(-2), digits(s.micros())}
	}
	s.set(keys[1], args[2], 0)
	s.set(keys[0], args[0], ms(args[1]))
	return []any{int64(1)}
}

// keep is keep.lua.
func (s *Server) keep(keys, args []string) any {
	e := s.get(keys[0])
	if e != nil && !e.hash && e.text == args[0] {
		s.raise(e, ms(args[1]))
		return []any{int64(2)}
	}
	if e != nil && e.hash {
		return []any{int64(0)}
	}
	counter, err := s.counter(keys[1], keys[2], math.Inf(1))
	if err != nil {
		return errWrongType
	}
	if token := toNumber(args[2]); e != nil || counter > token || token > s.micros()+toNumber(args[3]) {
		return []any{int64(0)}
	}
	s.set(keys[1], args[2], 0)
	s.set(keys[0], args[0], ms(args[1]))
	return []any{int64(1)}
}

// owned returns a lock if it is the owner's, and else why not: 0 absent, -1 somebody else's.
func (s *Server) owned(key, value string) (e *entry, code int64) {
	switch e := s.get(key); {
	case e == nil:
		return nil, 0
	case e.hash || e.text != value:
		return nil, -1
	default:
		return e, 1
	}
}

// renew is renew.lua.
func (s *Server) renew(keys, args []string) any {
	codes := make([]any, len(keys))
	for i, key := range keys {
		e, code := s.owned(key, args[2*i])
		if e != nil {
			if s.pttl(e) > ms(args[2*i+1]).Milliseconds() {
				code = 2
			}
			s.raise(e, ms(args[2*i+1]))
		}
		codes[i] = code
	}
	return codes
}

// extend is extend.lua.
func (s *Server) extend(keys, args []string) any {
	e, code := s.owned(keys[0], args[0])
	if e != nil {
		s.calls["pexpire"]++
		e.end = s.now().Add(ms(args[1]))
	}
	return code
}

// giveUp is giveup.lua. It tells those who listen.
func (s *Server) giveUp(keys, args []string) any {
	if len(keys) > 1 {
		token := toNumber(args[3])
		fence, err := s.number(keys[1], math.Inf(1))
		if err == nil && (s.get(keys[1]) == nil || fence < token) && token <= s.micros()+toNumber(args[4])+1 {
			s.set(keys[1], args[3], 0)
		}
	}
	kept, stays := args[0]+".kept", args[2] != "0"
	if _, code := s.owned(keys[0], kept); stays && code == 1 {
		return int64(1)
	}
	e, code := s.owned(keys[0], args[0])
	switch {
	case e == nil:
		return code
	case stays:
		s.set(keys[0], kept, ms(args[2]))
	default:
		delete(s.keys, keys[0])
		s.publish(args[1], args[1])
	}
	return int64(1)
}

// floor is floor.lua.
func (s *Server) floor(keys, args []string) any {
	old, err := s.number(keys[0], 0)
	if err != nil {
		return err
	}
	if old < toNumber(args[0]) {
		s.set(keys[0], args[0], 0)
	}
	return s.get(keys[0]).text
}
