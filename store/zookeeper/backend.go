package zookeeper

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/queue"
)

// backend is the [queue.Backend] of a store.
type backend struct{ *zkStore }

// retry calls fn, and again on the next connection if this one fails. Unlike the client, it returns when ctx is canceled.
func (s *zkStore) retry[T any](ctx context.Context, fn func(*connection) (T, error)) (T, error) {
	var none T
	for ctx.Err() == nil {
		c, err := s.link.connected(ctx)
		if err != nil {
			return none, err
		}
		var result T
		done := make(chan struct{})
		s.group.Start(func() { // ends with the connection, at the latest
			defer close(done)
			result, err = fn(c)
		})
		select {
		case <-done:
		case <-ctx.Done():
			return none, uncertain(ctx.Err())
		}
		if !mayHaveRun(err) && !errors.Is(err, zk.ErrNoServer) {
			return result, err
		}
		_ = sleep(ctx, c, retryPause) // either end is noticed above
	}
	return none, uncertain(ctx.Err())
}

// readEach calls read for each name, several at a time.
func readEach[T any](ctx context.Context, names []string, read func(name string) (T, error)) (all []T, err error) {
	for batch := range slices.Chunk(names, readsAtOnce) {
		results, errs := make([]T, len(batch)), make([]error, len(batch))
		var wg sync.WaitGroup
		for i, name := range batch {
			wg.Go(func() { results[i], errs[i] = read(name) }) // ends with the connection, at the latest
		}
		wg.Wait()
		if err := cmp.Or(cmp.Or(errs...), ctx.Err()); err != nil {
			return nil, err
		}
		all = append(all, results...)
	}
	return all, nil
}

// catchUp lets later reads on c show all that was done until now. It is a write that changes nothing: a leader that is cut off
// would still answer Sync.
func (c *connection) catchUp(path string) error { return ignoreMissing(c.send(true, check(path))) }

func ignoreMissing(err error) error {
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// text returns the data of a node, or "" if it is gone.
func (c *connection) text(path string) (string, error) {
	data, _, err := c.get(path)
	return string(data), ignoreMissing(err)
}

// Keys implements [queue.Backend]. ZooKeeper sends all children of a node at once, so there is one page.
func (b backend) Keys(ctx context.Context, prefix, _ string) (keys []string, next string, err error) {
	keys, err = b.retry(ctx, func(c *connection) ([]string, error) {
		err := c.catchUp(b.root)
		if err != nil {
			return nil, err
		}
		names, _, err := c.children(b.root)
		if err != nil {
			return nil, ignoreMissing(err)
		}
		return b.keysOf(ctx, c, names, prefix)
	})
	return keys, "", err
}

// keysOf returns the keys with a prefix that some children of the root stand for.
func (b backend) keysOf(ctx context.Context, c *connection, names []string, prefix string) ([]string, error) {
	escaped := escape(prefix)
	var keys, digests []string
	for _, name := range names {
		beginning, _, _ := strings.Cut(name, "~")
		switch key := unescape(name); {
		case nodeOf(key) == name:
			keys = append(keys, key)
		case len(name) == maxName && (strings.HasPrefix(beginning, escaped) || strings.HasPrefix(escaped, beginning)):
			digests = append(digests, b.root+"/"+name)
		}
	}
	long, err := readEach(ctx, digests, c.text)
	return slices.DeleteFunc(append(keys, long...), func(key string) bool { return key == "" || !strings.HasPrefix(key, prefix) }), err
}

// Read implements [queue.Backend]. The TTL of an entry is the timeout of its session; for one that does not name it, of ours.
func (b backend) Read(ctx context.Context, keys []string, detail queue.Detail) ([]queue.Queue, error) {
	return b.retry(ctx, func(c *connection) ([]queue.Queue, error) {
		err := c.catchUp(b.pathOf(keys[0]))
		if err != nil {
			return nil, err
		}
		return readEach(ctx, keys, func(key string) (queue.Queue, error) {
			p := &place{s: b.zkStore, key: placeKey{key: key}}
			tickets, err := p.queue(c)
			if err != nil {
				return nil, err
			}
			q, err := p.entriesWith(c, tickets, detail)
			for i := range q {
				q[i].TTL = cmp.Or(q[i].SessionTimeout, c.timeout)
			}
			return q, err
		})
	})
}

// entriesWith reads as many nodes as detail needs.
func (p *place) entriesWith(c *connection, tickets []ticket, detail queue.Detail) (queue.Queue, error) {
	enough := func(q queue.Queue) bool { return detail == queue.WithHolders && hasWaiter(q) }
	if detail == queue.WithHolders && len(tickets) > 2 && !tickets[1].beside() { // Only the first holds, unless it has just gone.
		q, err := p.entries(c, tickets[:2], enough)
		if err != nil || enough(q) {
			return q, err
		}
	}
	return p.entries(c, tickets, enough)
}

// Rewrite implements [queue.Backend].
func (b backend) Rewrite(ctx context.Context, e queue.Entry) (bool, error) {
	return b.retry(ctx, func(c *connection) (bool, error) {
		err := c.send(true, func(client *zk.Conn) error {
			_, err := client.Set(e.Name, dataOf(e.Owner, e), int32(e.Version))
			return err
		})
		if isConflict(err) {
			return false, nil
		}
		return err == nil, err
	})
}

// AwaitChange implements [queue.Backend]. The client keeps its watches when it connects to another server.
func (b backend) AwaitChange(ctx context.Context, l holdfast.Lease) error {
	c, err := b.link.connected(ctx)
	if err != nil {
		return err
	}
	p, path := b.heldNode(l)
	if path == "" { // it has expired, or its session has
		return &holdfast.LostError{Reason: holdfast.LostGone}
	}
	changed, err := p.watch(c, path)
	if err != nil {
		return err
	}
	if changed == nil {
		return b.deletionOf(c, l, path)
	}
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// deletionOf returns the loss of a lock whose node is gone. A write shows that it has not ended with the session.
func (b backend) deletionOf(c *connection, l holdfast.Lease, path string) error {
	err := c.catchUp(path)
	if _, held := b.heldNode(l); err != nil || held == "" {
		return &holdfast.LostError{Reason: holdfast.LostGone}
	}
	return &holdfast.LostError{Reason: holdfast.LostBroken}
}
