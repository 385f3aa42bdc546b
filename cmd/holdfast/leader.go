package main

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/terminal"
	"github.com/holdfast-go/holdfast/redlock"
)

// leaderJSON is what leader prints.
type leaderJSON struct {
	lockJSON
	Term         int64  `json:"term,omitempty"`
	Announcement string `json:"announcement,omitempty"`
}

// leader is the command of that name. It shows the view of each server. A server that lacks the leader's key, as after a
// restart, is no error if the majority has a leader.
func leader(ctx context.Context, i *invocation) error {
	key := i.operands[0]
	majorityHasLeader := sync.OnceValue(func() bool { return i.majorityHasLeader(ctx, key) })
	return i.eachServer(ctx, func(ctx context.Context, s *server) error {
		limited, cancel := context.WithTimeout(ctx, i.timeout)
		defer cancel()
		l, err := s.locker.Leader(limited, key)
		if err == nil && l.Announcement == "" && len(i.targets) > 1 {
			l.Announcement = s.announcementOnMajority(limited, i.prefix+key, l.Owner)
		}
		vacant := errors.Is(err, holdfast.ErrNotHeld)
		if vacant && majorityHasLeader() {
			i.warnf("%s does not have the leader's key, perhaps because it has restarted. Only the majority's answer counts", s.Name)
			err = nil
		} else if vacant {
			i.warnAll(i.searchLock(ctx, s, key).notes())
		}
		if i.json && (err == nil || vacant) {
			lock := newLockJSON(s.Name, holdfast.LockInfo{Key: key, Holder: l.Holder, Owner: l.Owner, TTL: -1})
			return errors.Join(err, i.printJSON(leaderJSON{lock, int64(l.Term), l.Announcement}))
		}
		if err != nil || vacant {
			return err
		}
		rows := [][]string{{"KEY", display.QuoteCell(key)}, {"HOLDER", display.QuoteCell(l.Holder)}, {"OWNER", display.QuoteCell(l.Owner)}}
		if l.Term != 0 {
			rows = append(rows, []string{"TERM", strconv.FormatInt(int64(l.Term), 10)})
		}
		if l.Announcement != "" {
			rows = append(rows, []string{"ANNOUNCES", display.QuoteCell(l.Announcement)})
		}
		return terminal.Table(i.stdout, rows)
	})
}

// majorityHasLeader reports whether there are several servers, and most of them name the same leader.
func (i *invocation) majorityHasLeader(ctx context.Context, key string) bool {
	ctx, cancel := context.WithTimeout(ctx, i.timeout)
	defer cancel()
	err := i.asMajority(func(all *server) error {
		_, err := all.locker.Leader(ctx, key)
		return err
	})
	return err == nil
}

// announcementOnMajority returns what owner has announced if the server is one of a majority, and else "".
func (s *server) announcementOnMajority(ctx context.Context, key, owner string) string {
	// Nothing is taken, so it does not matter since when the server is up.
	alone, err := redlock.New([]redis.UniversalClient{s.client}, redlock.WithDurableInstances(), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return ""
	}
	defer func() { _ = alone.Close() }() // it holds nothing
	if l, err := alone.Leader(ctx, key); err == nil && l.Owner == owner {
		return l.Announcement
	}
	return ""
}
