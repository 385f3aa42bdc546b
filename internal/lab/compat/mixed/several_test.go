package main

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These scenes run on real servers, in real time.

// tokenOf returns the token that a call has for one of its keys.
func (p *process) tokenOf(h *hold, key string) (token int64, err error) {
	err = p.send("Token", Call{Key: key, Under: h.id}, &token)()
	return token, err
}

// The checkout steps back for a waiter of the release, and gets both keys from the release afterwards. A release may keep its
// first key, so the checkout's waiter is then only required to be served in the end.
func stuckKey(t *testing.T, a, b *process) {
	stuck := b.take(Call{Key: both.Also})
	transfer := a.ask(both)
	until(t, "the transfer has its first key", func() bool { return len(b.inspect(both.Key).Holders) == 1 })
	single := b.ask(writer)
	if a.name != "checkout" {
		served := make(chan error)
		go func() { served <- errors.Join(single.wait(), single.release()) }() // ends within twice the patience
		must(t, errors.Join(stuck.release(), transfer.wait(), transfer.release(), <-served))
		return
	}
	must(t, errors.Join(single.wait(), stuck.release()))
	until(t, "the transfer waits for its first key", func() bool { return len(b.inspect(both.Key).Waiters) == 1 })
	must(t, errors.Join(single.release(), transfer.wait()))
	for key, earlier := range map[string]*hold{both.Key: single, both.Also: stuck} {
		token, err := a.tokenOf(transfer, key)
		must(t, err)
		require.Greater(t, token, earlier.Token, key)
		b.refused(Call{Key: key})
	}
	must(t, transfer.release())
}

// accounts records who works under which key. A lock counts from after its grant until before its release.
type accounts struct {
	mu     sync.Mutex
	inUse  map[string]bool
	tokens map[string]int64
}

func (s *accounts) enter(t *testing.T, key string, token int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	assert.False(t, s.inUse[key], "%s has two holders", key)
	assert.Greater(t, token, s.tokens[key], key)
	s.inUse[key], s.tokens[key] = true, token
}

func (s *accounts) leave(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse[key] = false
}

// transfer holds both keys of a call for a while.
func (s *accounts) transfer(t *testing.T, p *process, c Call, length time.Duration) error {
	h := p.ask(c)
	err := h.wait()
	if err != nil {
		return err
	}
	for _, key := range []string{c.Key, c.Also} {
		token, err := p.tokenOf(h, key)
		if err != nil {
			return err
		}
		s.enter(t, key, token)
	}
	time.Sleep(length)
	s.leave(c.Key)
	s.leave(c.Also)
	return h.release()
}

// Both lock all pairs of four keys at once. Some jobs are so long that calls step back. No key has two holders, tokens rise,
// and every call is served.
func transfers(t *testing.T, a, b *process) {
	const rounds, longJob = 6, 150 * time.Millisecond
	s := &accounts{inUse: map[string]bool{}, tokens: map[string]int64{}}
	var workers sync.WaitGroup
	for _, p := range []*process{a, b} {
		for n, keys := range [][2]string{{"w", "x"}, {"w", "y"}, {"w", "z"}, {"x", "y"}, {"x", "z"}, {"y", "z"}} {
			workers.Go(func() { // ends after its rounds, each within the patience
				for round := 0; round < rounds && !t.Failed(); round++ {
					length := time.Millisecond
					if round == n {
						length = longJob
					}
					assert.NoError(t, s.transfer(t, p, Call{Key: keys[0], Also: keys[1]}, length))
				}
			})
		}
	}
	workers.Wait()
}
