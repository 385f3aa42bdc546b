// Package holdfast takes locks on Redis, for Go services: take a lock in a
// handler, defer its Release, work under its context, and find that context
// cancelled the moment ownership can no longer be trusted.
//
//	lock, err := locker.Acquire(ctx, "order:1", holdfast.WithWait(5*time.Second))
//	if err != nil {
//		return err
//	}
//	defer lock.Release()
//	return work(lock.Context())
//
// A lock is a key with an owner value of its own and a TTL (a lease). A watchdog
// renews it while it is held: one goroutine for all locks of a Locker. Only the
// owner can release or renew it, because both compare before they write, in one
// script.
//
// The TTL (WithTTL, 30 seconds) is how long the lock of a crashed process stays. Work may take
// longer, up to WithMaxHold (10 minutes). Without WithWait only ctx limits the wait.
//
// Canceling ctx cancels the lock's context, unless the call has [WithoutCancel]. A lock from
// Acquire is then no longer renewed. That of [Locker.Do] is, until its function has returned.
//
// # Connections and shutdown
//
// A Locker has a few connections of its own to each primary, made with the client's
// options and hooks. Close it before the client. Locker.Close ends the contexts of all locks, gives
// their holders a moment to stop, and releases the keys; Locker.Shutdown first lets them finish.
//
// # Kinds of lock
//
// A lock is exclusive unless [WithLimit] (at most n at once) or [Shared] (many readers) says
// otherwise. [Locker.AcquireAll] takes several keys, all or none. [ForTick] and [EachTick] run a
// scheduled job on one of many replicas. [Locker.Lead] elects a leader; a loop around Do would be
// deposed after ten minutes, see [WithMaxHold].
//
// # What can be trusted
//
// A lease that a command started lives on the server at least from the moment
// before the command was sent. Validity ends earlier: by the drift that clocks
// may have (TTL/100 + 2 ms) and by a margin (TTL/10) in which the holder can stop.
// At the end of validity the context ends with a *LostError as its cause, whatever
// a renewal under way is doing, and Lock.Err is not nil even in a process that was
// stopped and has run no timer yet. Time in which the machine was suspended counts
// where the system tells it (Linux).
//
// # Waiting
//
// Waiters of all processes queue beside the key, first come first served, and
// Release hands the lock to the first of them in the same script that else deletes
// the key. The waiter is notified by a published message. However a lock was acquired,
// it starts with its full TTL.
//
// # What no lock can promise
//
// A process that is paused between its last check and its write writes late: no
// lock can stop it. Only the resource can, by refusing fencing tokens older than
// the newest it has seen: see WithFencing and package fencing. A single Redis can
// lose a lock: in a failover (see WithReplicas), by eviction, by a flush, or when
// its clock is set. The holder hears of it at its next renewal; until then there
// may be two.
//
// # Other foundations
//
// The same Locker stands on a majority of Redis servers (package redlock), on etcd and on
// ZooKeeper (modules of their own below store), on the memory of a test (package holdfasttest), or on a
// Store of yours. Locker.Guarantees tells what each promises, and RequireGuarantees refuses less.
//
// # Errors
//
// ErrNotAcquired means that somebody has the lock, and ErrUnavailable never means
// that. ErrLost means that the lock ended without the caller's doing. All errors
// work with errors.Is and errors.As through any wrapping.
//
// # Where is what
package holdfast
