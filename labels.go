package holdfast

import (
	"context"
	"encoding/json"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

const describeTime = 2 * time.Second

func parseDescription(text string) (a description) {
	_ = json.Unmarshal([]byte(text), &a) // of what is not ours nothing is told
	return a
}

// describeLeader adds the announcement to what is told of the lock.
func (c *config) describeLeader() {
	_ = WithInspect().apply(c) // only labels can be refused
	a := parseDescription(c.description)
	a.Announcement = c.announcement
	c.setDescription(a)
}

// setDescription stores a, and records in it whether the lock draws a token from the counter beside it.
func (c *config) setDescription(a description) {
	a.NoToken = !c.fencing || c.source != nil
	text, _ := json.Marshal(a) // strings and numbers
	c.description = string(text)
}

// writeLabels writes the labels of locks that have some. What cannot be told is left out:
// only what Inspect shows depends on it.
func (l *Locker) writeLabels(locks ...*Lock) {
	var all []redisstore.Description
	for _, k := range locks {
		all = append(all, redisstore.Description{Lease: Lease{Key: k.key, Owner: k.owner, Kind: k.kind()}, About: k.config.description, Since: k.since.Wall()})
	}
	if len(all) == 0 {
		return
	}
	l.group.Start(func() { // ends with describeTime
		ctx, cancel := context.WithTimeout(l.open, describeTime)
		defer cancel()
		_ = refusal.Contain(func() error { l.redis.Describe(ctx, all); return nil })
	})
}
