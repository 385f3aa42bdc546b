package main

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/terminal"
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
			l = i.withMajorityTerm(limited, s, key, l)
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

// withMajorityTerm adds the term and the announcement to a leader that was read from s, if s is one server of a majority.
func (i *invocation) withMajorityTerm(ctx context.Context, s *server, key string, l holdfast.Leader) holdfast.Leader {
	instance, err := i.asInstance(s)
	if err != nil {
		return l
	}
	found, err := instance.locker.Leader(ctx, key)
	if err == nil && found.Owner == l.Owner {
		l.Term, l.Announcement = cmp.Or(found.Term, l.Term), found.Announcement
	}
	return l
}
