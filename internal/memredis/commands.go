package memredis

import (
	"cmp"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alicebob/miniredis/v2/server"
)

// listener is who has subscribed. The server does not wait for it.
type listener struct {
	channels map[string]bool
	tell     func(channel, text string)
}

// answer is called with each command of a connection.
func (s *Server) answer(c *server.Peer, name string, args ...string) (done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if strings.HasSuffix(name, "SUBSCRIBE") {
		s.subscribe(c, strings.ToLower(name), args)
		return true
	}
	Reply(c, s.do(name, args))
	return true
}

// Reply sends a reply to a client.
func Reply(c *server.Peer, reply any) {
	c.Block(func(w *server.Writer) { write(w, reply) })
}

func write(w *server.Writer, reply any) {
	switch v := reply.(type) {
	case nil:
		w.WriteNull()
	case error:
		w.WriteError(v.Error())
	case Status:
		w.WriteInline(string(v))
	case string:
		w.WriteBulk(v)
	case int64:
		w.WriteInt(int(v))
	case []any:
		w.WriteLen(len(v))
		for _, x := range v {
			write(w, x)
		}
	}
}

// do runs a command; mu is held.
func (s *Server) do(name string, args []string) any {
	stat := strings.ToLower(name)
	if stat == "script" {
		stat += "|" + strings.ToLower(args[0])
	}
	s.calls[stat]++
	switch stat {
	case "info":
		return fmt.Sprintf("# Server\r\nredis_version:7.0.0\r\nredis_mode:standalone\r\nrun_id:%s\r\nuptime_in_seconds:%d\r\n",
			s.id, s.now().Unix()-s.start.Unix())
	case "ping":
		return "PONG"
	case "time":
		now := s.now()
		return []any{fmt.Sprint(now.Unix()), fmt.Sprint(now.Nanosecond() / 1000)}
	case "script|load":
		return s.learn(args[1])
	case "script|flush":
		clear(s.known)
		return Status("OK")
	case "eval":
		s.learn(args[0])
		return s.run(find(args[0]), args[1:])
	case "evalsha":
		return s.run(s.known[args[0]], args[1:])
	case "publish":
		return s.publish(args[0], args[1])
	case "pubsub":
		return []any{args[1], s.listening(args[1])}
	case "dbsize":
		return int64(len(s.all()))
	case "flushall", "flushdb":
		clear(s.keys)
		return Status("OK")
	case "keys":
		return s.all()
	}
	return s.doKey(stat, args[0], args[1:])
}

// doKey runs a command on one key.
func (s *Server) doKey(name, key string, args []string) any {
	e := s.get(key)
	has := int64(0)
	if e != nil {
		has = 1
	}
	switch name {
	case "set":
		return s.doSet(key, args[0], args[1:])
	case "hset":
		if e != nil && !e.hash {
			return errWrongType
		}
		if e == nil {
			s.keys[key] = &entry{hash: true}
		}
		return 1 - has
	case "get":
		switch {
		case e == nil:
			return nil
		case e.hash:
			return errWrongType
		}
		return e.text
	case "pttl":
		if e == nil {
			return int64(-2)
		}
		return s.pttl(e)
	case "pexpire":
		if _, err := strconv.Atoi(args[0]); err != nil {
			return errors.New("ERR value is not an integer or out of range")
		}
		if e != nil {
			e.end = s.now().Add(ms(args[0]))
		}
		return has
	case "exists":
		return has
	case "del":
		for _, key := range args {
			if s.get(key) != nil {
				has++
			}
			delete(s.keys, key)
		}
		delete(s.keys, key)
		return has
	}
	return fmt.Errorf("ERR unknown command '%s'", name)
}

// doSet runs SET.
func (s *Server) doSet(key, text string, options []string) any {
	var ttl time.Duration
	for i, option := range options {
		switch strings.ToLower(option) {
		case "nx":
			if s.get(key) != nil {
				return nil
			}
		case "px":
			ttl = ms(options[i+1])
		case "ex":
			ttl = 1000 * ms(options[i+1])
		}
	}
	s.calls["set"]-- // set counts it
	s.set(key, text, ttl)
	return Status("OK")
}

// all returns the keys.
func (s *Server) all() []any {
	var names []any
	for key := range s.keys {
		if s.get(key) != nil {
			names = append(names, key)
		}
	}
	slices.SortFunc(names, func(a, b any) int { return cmp.Compare(a.(string), b.(string)) })
	return names
}

// learn keeps a script by its digest, which it returns.
func (s *Server) learn(text string) any {
	sum := sha1.Sum([]byte(text))
	digest := hex.EncodeToString(sum[:])
	s.known[digest] = find(text)
	return digest
}

// run runs a script with the number of its keys, these and its arguments.
func (s *Server) run(x *script, args []string) any {
	if x == nil {
		return errors.New("NOSCRIPT No matching script. Please use EVAL.")
	}
	n := int(toNumber(args[0]))
	return x.run(s, args[1:1+n], args[1+n:])
}

// subscribe changes what a connection listens to, and confirms each.
func (s *Server) subscribe(c *server.Peer, verb string, channels []string) {
	l := s.listeners[c]
	if l == nil {
		l = &listener{make(map[string]bool), func(channel, text string) {
			c.Block(func(w *server.Writer) {
				write(w, []any{"message", channel, text})
				w.Flush() // which does not wait for the one who reads
			})
		}}
		s.listeners[c] = l
		c.OnDisconnect(func() { s.leave(c) })
	}
	for _, channel := range channels {
		if l.channels[channel] = true; verb == "unsubscribe" {
			delete(l.channels, channel)
		}
		Reply(c, []any{verb, channel, int64(len(l.channels))})
	}
}

// Listen calls hear for each message of a channel, until stop is called.
func (s *Server) Listen(channel string, hear func()) (stop func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := &listener{map[string]bool{channel: true}, func(string, string) { go hear() }} // ends with hear
	s.listeners[l] = l
	return func() { s.leave(l) }
}

func (s *Server) leave(who any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.listeners, who)
}

// publish tells a message to those who listen, and returns how many they are.
func (s *Server) publish(channel, text string) any {
	for _, l := range s.listeners {
		if l.channels[channel] {
			l.tell(channel, text)
		}
	}
	return s.listening(channel)
}

// listening returns how many listen to a channel.
func (s *Server) listening(channel string) (n int64) {
	for _, l := range s.listeners {
		if l.channels[channel] {
			n++
		}
	}
	return n
}

// Listeners returns how many connections have subscribed to anything since they began.
func (s *Server) Listeners() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.listeners)
}

// Data returns the texts that are there, by key.
func (s *Server) Data() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make(map[string]string, len(s.keys))
	for key := range s.keys {
		if e := s.get(key); e != nil {
			all[key] = e.text
		}
	}
	return all
}

// Do runs a command, as a client would, and returns its answer.
func (s *Server) Do(name string, args ...string) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.do(name, args)
}
