package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// breakJSON is what break prints.
type breakJSON struct {
	Server string `json:"server"`
	Key    string `json:"key"`
	Owner  string `json:"owner"`
	Broken bool   `json:"broken"`
	exactJSON
}

// breakLock is the command break.
func breakLock(ctx context.Context, i *invocation) error {
	key := i.operands[0]
	err := i.asMajority(func(all *server) error { return i.breakOnMajority(ctx, all, key) })
	if errors.Is(err, holdfast.ErrUnavailable) {
		i.warnf("warning: no majority answers, so the holder may restore the lock: check with inspect")
	}
	onMajority := err == nil
	err = i.eachServer(ctx, func(ctx context.Context, s *server) error {
		limited, cancel := context.WithTimeout(ctx, i.timeout)
		defer cancel()
		err := s.locker.Break(limited, key, i.owner)
		if err != nil && !errors.Is(err, holdfast.ErrNotHeld) {
			return err
		}
		if onMajority { // so the server has only confirmed that it is gone
			err = nil
		}
		if err != nil {
			i.warnAll(i.searchLock(ctx, s, key).notes())
		}
		if i.json {
			return errors.Join(err, i.printJSON(breakJSON{s.Name, key, i.owner, err == nil, newExactJSON(key, i.owner)}))
		}
		if err == nil {
			_, err = fmt.Fprintf(i.stdout, "broken: %s, held by %s\n", display.QuoteWord(key), display.QuoteWord(i.owner))
		}
		return err
	})
	if onMajority && err != nil {
		i.warnf("the lock is broken: a majority of the servers was enough")
	}
	return err
}

// breakOnMajority breaks a lock that most servers have on all at once. One after the other, its holder could restore it.
func (i *invocation) breakOnMajority(ctx context.Context, all *server, key string) error {
	ctx, cancel := context.WithTimeout(ctx, i.timeout)
	defer cancel()
	info, err := all.locker.Inspect(ctx, key)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(info.Holders, func(h holdfast.HolderInfo) bool { return h.Owner == i.owner }) {
		return errNoMajority
	}
	return all.locker.Break(ctx, key, i.owner)
}
