// Package api uses all that package gocronlock exports.
package api

import (
	"context"
	"log/slog"

	"github.com/go-co-op/gocron/v2"
	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
)

// Functions.
var (
	_ func(l *holdfast.Locker, key string, opts ...holdfast.Option) *gocronlock.Elector          = gocronlock.NewElector
	_ func(l *holdfast.Locker, tick holdfast.Option, opts ...holdfast.Option) *gocronlock.Locker = gocronlock.NewLocker
)

// Variables.
var (
	_ *error = &gocronlock.ErrNotLeader
)

// gocronlock.Elector.
var _ = &gocronlock.Elector{}

var (
	_ func(e *gocronlock.Elector, ctx context.Context) error                  = (*gocronlock.Elector).IsLeader
	_ func(e *gocronlock.Elector, ctx context.Context) error                  = (*gocronlock.Elector).Run
	_ func(e *gocronlock.Elector, fn func(context.Context) error) gocron.Task = (*gocronlock.Elector).Task
)

// gocronlock.Locker.
func _(v *gocronlock.Locker) {
	*v = gocronlock.Locker{Logger: v.Logger}
	var (
		_ **slog.Logger = &v.Logger
	)
}

var (
	_ func(l *gocronlock.Locker, ctx context.Context, name string) (gocron.Lock, error)   = (*gocronlock.Locker).Lock
	_ func(l *gocronlock.Locker, name string, fn func(context.Context) error) gocron.Task = (*gocronlock.Locker).Task
)
