package redlock

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store"
)

// maxDescription is more bytes than a description can have.
const maxDescription = 1 << 20

var aboutScript = script.New(lua.About)

// aboutKey returns the key of a holder's description, for a lock that has companions.
func aboutKey(key, value string) string {
	c, _ := keyspace.CompanionsOf(key)
	return c.Named("about:" + value)
}

// Describe implements [store.Describer].
func (s *quorumStore) Describe(_ context.Context, all []store.Described) {
	for _, d := range all {
		if h := s.lookUp(d.Key, d.Owner); h != nil {
			h.describe(d.Description, d.Since)
		}
	}
}

// describe writes a description in the background.
func (h *hold) describe(description string, since time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.over && keyspace.HasCompanions(h.key) {
		h.described = true
		for i := range h.instances {
			h.sendDescription(i, strconv.FormatInt(since.UnixMilli(), 10)+" "+description)
		}
	}
}

// sendDescription sets the description on instance i, or removes it if text is empty. Nobody waits for the reply.
func (h *hold) sendDescription(i int, text string) {
	q := &query{script: aboutScript, keys: []any{h.keyArg, aboutKey(h.key, h.value)}, args: []any{h.value, text}}
	if text != "" {
		q.cutoff = &h.cutoff
	}
	h.s.nodes[i].enqueue(&request{op: opQuery, query: q, to: nobody{}})
}

type nobody struct{}

func (nobody) answered(int, *request) {}

// addDescriptions completes the holders of a lock, if the user may read their descriptions. Any instance's copy will do.
func (s *quorumStore) addDescriptions(ctx context.Context, state store.LockState) error {
	if !keyspace.HasCompanions(state.Key) {
		return nil
	}
	for holders := range slices.Chunk(state.Holders, peekKeys) {
		keys := make([]string, len(holders))
		for i, h := range holders {
			keys[i] = aboutKey(state.Key, h.Owner)
		}
		texts, _, err := s.peek(ctx, keys, maxDescription)
		if err != nil && !forbidden(err) {
			return err
		}
		for i, copies := range texts {
			if len(copies) > 0 {
				since, description, _ := strings.Cut(copies[0].Owner, " ")
				ms, _ := strconv.ParseInt(since, 10, 64)
				holders[i].Since, holders[i].Description = time.UnixMilli(ms), description
			}
		}
	}
	return nil
}
