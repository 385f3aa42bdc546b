package main

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/terminal"
)

const progressEvery = 500 * time.Millisecond

// showProgress shows on a terminal how far the scans of a server have come, until stop is called. It must be called
// before the server's first command.
func (i *invocation) showProgress(ctx context.Context, s *server) (stop func()) {
	if terminal.AsTerminal(i.stderr) == nil {
		return func() {}
	}
	counter := new(scanCounter)
	if c, ok := s.client.(*redis.ClusterClient); ok {
		c.OnNewNode(func(node *redis.Client) { node.AddHook(counter) })
	} else {
		s.client.AddHook(counter)
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { i.printProgress(ctx, s, counter) }) // ends with stop
	return func() {
		cancel()
		wg.Wait()
	}
}

// printProgress rewrites one line until ctx is canceled, and then erases it.
func (i *invocation) printProgress(ctx context.Context, s *server, counter *scanCounter) {
	ticker := time.NewTicker(progressEvery)
	defer ticker.Stop()
	total := sync.OnceValue(func() int64 { return s.keyCount(ctx) })
	line := ""
	for {
		select {
		case <-ticker.C:
			if scanned := counter.scanned(); scanned > 0 {
				next := progressText(scanned, total())
				fmt.Fprintf(i.stderr, "\r%-*s", len(line), next)
				line = next
			}
		case <-ctx.Done():
			if line != "" {
				fmt.Fprintf(i.stderr, "\r%*s\r", len(line), "")
			}
			return
		}
	}
}

// progressText describes a scan; total is 0 if it is not known.
func progressText(scanned, total int64) string {
	if total == 0 {
		return fmt.Sprintf("scanning: about %d keys so far", scanned)
	}
	return fmt.Sprintf("scanning %d keys: %2d%%", total, min(100*scanned/total, 99))
}

// keyCount returns how many keys the database has, or 0 if the server does not tell. Operators may run INFO, but not DBSIZE.
func (s *server) keyCount(ctx context.Context) int64 {
	line := regexp.MustCompile(fmt.Sprintf(`(?m)^db%d:keys=(\d+)`, s.DB))
	countOn := func(c redis.Cmdable) (n int64) {
		if match := line.FindStringSubmatch(c.Info(ctx, "keyspace").Val()); match != nil {
			n, _ = strconv.ParseInt(match[1], 10, 64)
		}
		return n
	}
	cluster, ok := s.client.(*redis.ClusterClient)
	if !ok {
		return countOn(s.client)
	}
	var total atomic.Int64
	_ = cluster.ForEachMaster(ctx, func(_ context.Context, node *redis.Client) error { // the scan reports errors
		total.Add(countOn(node))
		return nil
	})
	return total.Load()
}

// scanCounter is a hook that counts the keys that SCAN has gone through since its pattern last changed.
type scanCounter struct {
	mu      sync.Mutex
	pattern string
	keys    int64
}

func (c *scanCounter) scanned() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.keys
}

func (*scanCounter) DialHook(next redis.DialHook) redis.DialHook { return next }

func (*scanCounter) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (c *scanCounter) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		err := next(ctx, cmd)
		if args := cmd.Args(); err == nil && cmd.Name() == "scan" && len(args) == 6 { // SCAN cursor MATCH pattern COUNT n
			pattern, _ := args[3].(string)
			count, _ := args[5].(int64)
			c.add(pattern, count)
		}
		return err
	}
}

func (c *scanCounter) add(pattern string, keys int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if pattern != c.pattern {
		c.pattern, c.keys = pattern, 0
	}
	c.keys += keys
}
