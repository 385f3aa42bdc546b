package api

import (
	"context"
	"encoding"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// holdfast.CallSettings.
func _(v *holdfast.CallSettings) {
	*v = holdfast.CallSettings{TTL: v.TTL, MinHold: v.MinHold, Replicas: v.Replicas, Fencing: v.Fencing, ClockFloor: v.ClockFloor, MaxWaiters: v.MaxWaiters}
	_ = map[holdfast.CallSettings]bool{*v: true} // it can be compared
	var (
		_ *time.Duration = &v.TTL
		_ *time.Duration = &v.MinHold
		_ *int           = &v.Replicas
		_ *bool          = &v.Fencing
		_ *bool          = &v.ClockFloor
		_ *int           = &v.MaxWaiters
	)
}

var (
	_ func(c holdfast.CallSettings, store string, options ...string) error = holdfast.CallSettings.Allow
)

// holdfast.DeadlockError.
func _(v *holdfast.DeadlockError) {
	*v = holdfast.DeadlockError{Key: v.Key, Cycle: v.Cycle}
	var (
		_ *string                  = &v.Key
		_ *[]holdfast.DeadlockWait = &v.Cycle
	)
}

var (
	_ func(d *holdfast.DeadlockError) string             = (*holdfast.DeadlockError).Error
	_ func(d *holdfast.DeadlockError, target error) bool = (*holdfast.DeadlockError).Is
	_ error                                              = (*holdfast.DeadlockError)(nil)
)

// holdfast.DeadlockWait.
func _(v *holdfast.DeadlockWait) {
	*v = holdfast.DeadlockWait{Holder: v.Holder, Owner: v.Owner, Key: v.Key, WaitsFor: v.WaitsFor, Since: v.Since, Waits: v.Waits}
	_ = map[holdfast.DeadlockWait]bool{*v: true} // it can be compared
	var (
		_ *string    = &v.Holder
		_ *string    = &v.Owner
		_ *string    = &v.Key
		_ *string    = &v.WaitsFor
		_ *time.Time = &v.Since
		_ *time.Time = &v.Waits
	)
}

// holdfast.Diagnosis.
func _(v *holdfast.Diagnosis) {
	*v = holdfast.Diagnosis{Findings: v.Findings}
	var (
		_ *[]holdfast.Finding = &v.Findings
	)
}

var (
	_ func(d *holdfast.Diagnosis) error = (*holdfast.Diagnosis).Err
)

// holdfast.Failover.
var _ = isUint8[holdfast.Failover]

func _(v holdfast.Failover) {
	switch v {
	case holdfast.KeptIfAcknowledged:
	case holdfast.KeptInFailover:
	case holdfast.LostInFailover:
	}
}

var (
	_ func(f holdfast.Failover) string = holdfast.Failover.String
	_ fmt.Stringer                     = *new(holdfast.Failover)
)

// holdfast.Finding.
func _(v *holdfast.Finding) {
	*v = holdfast.Finding{Server: v.Server, Check: v.Check, Level: v.Level, Text: v.Text}
	_ = map[holdfast.Finding]bool{*v: true} // it can be compared
	var (
		_ *string         = &v.Server
		_ *string         = &v.Check
		_ *holdfast.Level = &v.Level
		_ *string         = &v.Text
	)
}

// holdfast.Grant.
func _(v *holdfast.Grant) {
	*v = holdfast.Grant{Token: v.Token, Left: v.Left, Repeated: v.Repeated, Owner: v.Owner}
	var (
		_ *fencing.Token = &v.Token
		_ *time.Duration = &v.Left
		_ *bool          = &v.Repeated
		_ *string        = &v.Owner
	)
}

// holdfast.Guarantees.
func _(v *holdfast.Guarantees) {
	*v = holdfast.Guarantees{Tokens: v.Tokens, Failover: v.Failover, Fair: v.Fair}
	_ = map[holdfast.Guarantees]bool{*v: true} // it can be compared
	var (
		_ *holdfast.TokenOrder = &v.Tokens
		_ *holdfast.Failover   = &v.Failover
		_ *bool                = &v.Fair
	)
}

// holdfast.HeldError.
func _(v *holdfast.HeldError) {
	*v = holdfast.HeldError{Key: v.Key, Holder: v.Holder, TTL: v.TTL, Full: v.Full}
	_ = map[holdfast.HeldError]bool{*v: true} // it can be compared
	var (
		_ *string        = &v.Key
		_ *string        = &v.Holder
		_ *time.Duration = &v.TTL
		_ *bool          = &v.Full
	)
}

var (
	_ func(h *holdfast.HeldError) string             = (*holdfast.HeldError).Error
	_ func(h *holdfast.HeldError, target error) bool = (*holdfast.HeldError).Is
	_ error                                          = (*holdfast.HeldError)(nil)
)

// holdfast.Lease.
func _(v *holdfast.Lease) {
	*v = holdfast.Lease{Key: v.Key, Owner: v.Owner, TTL: v.TTL, Keep: v.Keep}
	_ = map[holdfast.Lease]bool{*v: true} // it can be compared
	var (
		_ *string        = &v.Key
		_ *string        = &v.Owner
		_ *time.Duration = &v.TTL
		_ *time.Duration = &v.Keep
	)
}

// holdfast.Level.
var _ = isInt[holdfast.Level]

func _(v holdfast.Level) {
	switch v {
	case holdfast.DiagnosisBad:
	case holdfast.DiagnosisOK:
	case holdfast.DiagnosisWarning:
	}
}

var (
	_ func(l holdfast.Level) ([]byte, error)     = holdfast.Level.MarshalText
	_ func(l holdfast.Level) string              = holdfast.Level.String
	_ func(l *holdfast.Level, text []byte) error = (*holdfast.Level).UnmarshalText
	_ fmt.Stringer                               = *new(holdfast.Level)
	_ encoding.TextMarshaler                     = *new(holdfast.Level)
	_ encoding.TextUnmarshaler                   = (*holdfast.Level)(nil)
)

// holdfast.Lock.
var _ = &holdfast.Lock{}

var (
	_ func(l *holdfast.Lock) context.Context                               = (*holdfast.Lock).Context
	_ func(l *holdfast.Lock) error                                         = (*holdfast.Lock).Detach
	_ func(l *holdfast.Lock) error                                         = (*holdfast.Lock).Err
	_ func(l *holdfast.Lock, ctx context.Context, ttl time.Duration) error = (*holdfast.Lock).Extend
	_ func(l *holdfast.Lock) string                                        = (*holdfast.Lock).Key
	_ func(l *holdfast.Lock) string                                        = (*holdfast.Lock).Owner
	_ func(l *holdfast.Lock) error                                         = (*holdfast.Lock).Release
	_ func(l *holdfast.Lock) fencing.Token                                 = (*holdfast.Lock).Token
	_ func(l *holdfast.Lock) time.Time                                     = (*holdfast.Lock).ValidUntil
)

// holdfast.LockInfo.
func _(v *holdfast.LockInfo) {
	*v = holdfast.LockInfo{Key: v.Key, Owner: v.Owner, Holder: v.Holder, TTL: v.TTL, Token: v.Token, Since: v.Since, Host: v.Host, PID: v.PID, Labels: v.Labels, Waiters: v.Waiters}
	var (
		_ *string                = &v.Key
		_ *string                = &v.Owner
		_ *string                = &v.Holder
		_ *time.Duration         = &v.TTL
		_ *fencing.Token         = &v.Token
		_ *time.Time             = &v.Since
		_ *string                = &v.Host
		_ *int                   = &v.PID
		_ *map[string]string     = &v.Labels
		_ *[]holdfast.WaiterInfo = &v.Waiters
	)
}

var (
	_ func(l holdfast.LockInfo) bool = holdfast.LockInfo.Free
)

// holdfast.Locker.
var _ = &holdfast.Locker{}

var (
	_ func(l *holdfast.Locker, ctx context.Context, key string, opts ...holdfast.Option) (*holdfast.Lock, error)                   = (*holdfast.Locker).Acquire
	_ func(l *holdfast.Locker, ctx context.Context, key string, owner string, opts ...holdfast.Option) (*holdfast.Lock, error)     = (*holdfast.Locker).Attach
	_ func(l *holdfast.Locker, ctx context.Context, key string, owner string) error                                                = (*holdfast.Locker).Break
	_ func(l *holdfast.Locker, ctx context.Context, holder string) (int, error)                                                    = (*holdfast.Locker).BreakHolder
	_ func(l *holdfast.Locker) error                                                                                               = (*holdfast.Locker).Close
	_ func(l *holdfast.Locker, ctx context.Context) ([][]holdfast.DeadlockWait, error)                                             = (*holdfast.Locker).Deadlocks
	_ func(l *holdfast.Locker, ctx context.Context, key string, fn func(ctx context.Context) error, opts ...holdfast.Option) error = (*holdfast.Locker).Do
	_ func(l *holdfast.Locker) holdfast.Guarantees                                                                                 = (*holdfast.Locker).Guarantees
	_ func(l *holdfast.Locker, ctx context.Context, key string) (holdfast.LockInfo, error)                                         = (*holdfast.Locker).Inspect
	_ func(l *holdfast.Locker, ctx context.Context, pattern string) iter.Seq2[holdfast.LockInfo, error]                            = (*holdfast.Locker).List
	_ func(l *holdfast.Locker, ctx context.Context, holder string) (int, error)                                                    = (*holdfast.Locker).ReleaseHolder
	_ func(l *holdfast.Locker) holdfast.Store                                                                                      = (*holdfast.Locker).Store
	_ func(l *holdfast.Locker, ctx context.Context, key string, opts ...holdfast.Option) (*holdfast.Lock, error)                   = (*holdfast.Locker).TryAcquire
)

// holdfast.LostError.
func _(v *holdfast.LostError) {
	*v = holdfast.LostError{Key: v.Key, Reason: v.Reason, Err: v.Err}
	_ = map[holdfast.LostError]bool{*v: true} // it can be compared
	var (
		_ *string = &v.Key
		_ *string = &v.Reason
		_ *error  = &v.Err
	)
}

var (
	_ func(l *holdfast.LostError) string             = (*holdfast.LostError).Error
	_ func(l *holdfast.LostError, target error) bool = (*holdfast.LostError).Is
	_ func(l *holdfast.LostError) error              = (*holdfast.LostError).Unwrap
	_ error                                          = (*holdfast.LostError)(nil)
)

// holdfast.Observer.
func _(v *holdfast.Observer) {
	*v = holdfast.Observer{Acquired: v.Acquired, Refused: v.Refused, Renewed: v.Renewed, RenewalFailed: v.RenewalFailed, Lost: v.Lost, Released: v.Released}
	var (
		_ *func(key string, wait time.Duration, attempts int) = &v.Acquired
		_ *func(key string, err error)                        = &v.Refused
		_ *func(key string)                                   = &v.Renewed
		_ *func(key string, err error)                        = &v.RenewalFailed
		_ *func(key string, err error)                        = &v.Lost
		_ *func(key string, hold time.Duration)               = &v.Released
	)
}

// holdfast.Option.
var _ holdfast.Option // nobody else implements it

// holdfast.ReplicaError.
func _(v *holdfast.ReplicaError) {
	*v = holdfast.ReplicaError{Acked: v.Acked, Wanted: v.Wanted}
	_ = map[holdfast.ReplicaError]bool{*v: true} // it can be compared
	var (
		_ *int = &v.Acked
		_ *int = &v.Wanted
	)
}

var (
	_ func(r *holdfast.ReplicaError) string = (*holdfast.ReplicaError).Error
	_ error                                 = (*holdfast.ReplicaError)(nil)
)

// holdfast.Request.
func _(v *holdfast.Request) {
	*v = holdfast.Request{Lease: v.Lease, Attempt: v.Attempt, Contended: v.Contended, Fencing: v.Fencing, ClockFloor: v.ClockFloor, MaxWaiters: v.MaxWaiters, Replicas: v.Replicas, ReplicaLimit: v.ReplicaLimit}
	var (
		_ *holdfast.Lease = &v.Lease
		_ *string         = &v.Key
		_ *string         = &v.Owner
		_ *time.Duration  = &v.TTL
		_ *time.Duration  = &v.Keep
		_ *int            = &v.Attempt
		_ *bool           = &v.Contended
		_ *bool           = &v.Fencing
		_ *bool           = &v.ClockFloor
		_ *int            = &v.MaxWaiters
		_ *int            = &v.Replicas
		_ *time.Duration  = &v.ReplicaLimit
	)
}

// holdfast.Store.
var _ holdfast.Store = holdfastStore{} // a user's own

type holdfastStore struct{}

func (holdfastStore) Acquire(ctx context.Context, r holdfast.Request) (_ holdfast.Grant, _ error) {
	return
}
func (holdfastStore) Extend(ctx context.Context, l holdfast.Lease) (_ error)         { return }
func (holdfastStore) Release(ctx context.Context, l holdfast.Lease) (_ error)        { return }
func (holdfastStore) Renew(ctx context.Context, leases []holdfast.Lease) (_ []error) { return }

var (
	_ func(s holdfast.Store, ctx context.Context, r holdfast.Request) (holdfast.Grant, error) = holdfast.Store.Acquire
	_ func(s holdfast.Store, ctx context.Context, l holdfast.Lease) error                     = holdfast.Store.Extend
	_ func(s holdfast.Store, ctx context.Context, l holdfast.Lease) error                     = holdfast.Store.Release
	_ func(s holdfast.Store, ctx context.Context, leases []holdfast.Lease) []error            = holdfast.Store.Renew
)

// holdfast.StoreSettings.
func _(v *holdfast.StoreSettings) {
	*v = holdfast.StoreSettings{TTL: v.TTL, Fencing: v.Fencing, Logger: v.Logger, Options: v.Options, Drift: v.Drift, Doubt: v.Doubt}
	var (
		_ *time.Duration                         = &v.TTL
		_ *bool                                  = &v.Fencing
		_ **slog.Logger                          = &v.Logger
		_ *[]any                                 = &v.Options
		_ *func(ttl time.Duration) time.Duration = &v.Drift
		_ *func(owner string)                    = &v.Doubt
	)
}

// holdfast.TokenOrder.
var _ = isUint8[holdfast.TokenOrder]

func _(v holdfast.TokenOrder) {
	switch v {
	case holdfast.TokensClockFloor:
	case holdfast.TokensCounter:
	case holdfast.TokensLinearizable:
	case holdfast.TokensNone:
	case holdfast.TokensQuorum:
	}
}

var (
	_ func(t holdfast.TokenOrder) string = holdfast.TokenOrder.String
	_ fmt.Stringer                       = *new(holdfast.TokenOrder)
)

// holdfast.WaiterInfo.
func _(v *holdfast.WaiterInfo) {
	*v = holdfast.WaiterInfo{Owner: v.Owner, Holder: v.Holder, Waits: v.Waits, Holds: v.Holds}
	var (
		_ *string        = &v.Owner
		_ *string        = &v.Holder
		_ *time.Duration = &v.Waits
		_ *[]string      = &v.Holds
	)
}
