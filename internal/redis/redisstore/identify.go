package redisstore

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file asks a server who it is, and reads and writes its record, see primary.lua.

// recordTTL is how long a primary's record stays after the last Locker has used it.
const recordTTL = 24 * time.Hour

// errUnidentified says that a server does not tell who it is, or not to this user.
var errUnidentified = errors.New("the server does not identify itself")

// replication is what INFO replication says of a primary.
type replication struct {
	id       string // changes with each restart and promotion, and when the first replica comes or the last has long gone
	former   string // the id of the primary that it has replaced; "": none
	replicas int

	offset       int64 // how much it has written for its replicas
	formerOffset int64 // how much it had got of the former primary's writes, plus 1
	askedAt      clock.Instant
}

// primary is one server, from its start or its promotion until it stops or is demoted. It is not changed, but replaced.
type primary struct {
	replication
	runID       string
	promotion   string   // the replication ID that it got with its promotion; "": there was none, or long ago
	node        string   // its ID in a Cluster; "": none, or not known
	predecessor *primary // the one at the same address before; only its identity is kept
	addr        string
	foundAt     clock.Instant
	recordKey   string // "": this Locker cannot keep a record there
	record

	replicatedUntil clock.Instant // it has all that the former primary had confirmed until then; 0: not known
}

// record is a primary's record, as this Locker has read it.
type record struct {
	name              string
	sequence          int64         // greater than that of every earlier primary
	graceEnd          int64         // by the server's clock, in Unix milliseconds
	graceOverAt       clock.Instant // the grace has surely ended; 0: it had when the record was read
	graceLastsUntil   clock.Instant // before this it has surely not ended
	isDirectSuccessor bool          // no other primary is known between this one and the last that the Locker saw
	graceLeft         time.Duration // when the record was read
	readAt            clock.Instant
}

// sameAs reports whether p is the primary that earlier describes.
func (p *primary) sameAs(earlier *primary) bool {
	return earlier != nil && p.runID == earlier.runID && (p.promotion == "" || p.promotion == earlier.promotion)
}

// query sends a command whose reply is text. A refusal that will not pass is errUnidentified.
func query(ctx context.Context, conn wire.Conn, command, argument string) (string, error) {
	reply := conn.Query(ctx, wire.New(command, argument))
	return reply.Text(), unidentifiedIfLasting(reply.Err)
}

func unidentifiedIfLasting(err error) error {
	if _, replied := refusal.Text(err); replied && !refusal.Passing(err) {
		return errors.Join(errUnidentified, err)
	}
	return err
}

// readReplication returns [wire.ErrReplica] for a server that accepts no writes because it is one.
func readReplication(ctx context.Context, conn wire.Conn) (r replication, err error) {
	r.askedAt = clock.Now()
	info, err := query(ctx, conn, "info", "replication")
	if err != nil {
		return r, err
	}
	if wire.InfoField(info, "role") == "slave" && wire.InfoField(info, "slave_read_only") != "0" {
		return r, wire.ErrReplica
	}
	r.id = wire.InfoField(info, "master_replid")
	if r.id == "" {
		return r, errUnidentified
	}
	if former := wire.InfoField(info, "master_replid2"); strings.Trim(former, "0") != "" {
		r.former = former
	}
	r.replicas, _ = strconv.Atoi(wire.InfoField(info, "connected_slaves"))
	r.offset, _ = strconv.ParseInt(wire.InfoField(info, "master_repl_offset"), 10, 64)
	r.formerOffset, _ = strconv.ParseInt(wire.InfoField(info, "second_repl_offset"), 10, 64)
	return r, nil
}

// readPrimary completes what r says of a server, but for its record.
func (s *Store) readPrimary(ctx context.Context, conn wire.Conn, r replication) (*primary, error) {
	info, err := query(ctx, conn, "info", "server")
	if err != nil {
		return nil, err
	}
	p := &primary{replication: r, runID: wire.InfoField(info, "run_id"), addr: conn.Addr(), recordKey: keyspace.Record(s.prefix)}
	if p.runID == "" {
		return nil, errUnidentified
	}
	if p.addr == "" {
		laddr := wire.ClientField(conn.Query(ctx, wire.New("client", "info")).Text(), "laddr")
		p.addr = cmp.Or(laddr, "the server on port "+wire.InfoField(info, "tcp_port"))
	}
	if r.former != "" {
		p.promotion = r.id
	}
	if !wire.InCluster(info) {
		return p, nil
	}
	nodes, err := query(ctx, conn, "cluster", "nodes")
	if err != nil && !errors.Is(err, errUnidentified) {
		return nil, err
	}
	p.recordKey, p.node = keyspace.RecordOnNode(s.prefix, nodes), keyspace.NodeID(nodes)
	return p, nil
}

// recordRequest is what a Locker tells a primary's record.
type recordRequest struct {
	grace      time.Duration
	replaced   bool   // the primary is known to have replaced another
	previous   record // of the primary that the Locker saw before
	kept, lost int
}

func (p *primary) recordArgs(r recordRequest) []any {
	return []any{
		p.recordKey, p.runID, p.promotion, clock.Millis(r.grace), r.replaced, r.previous.name, r.previous.sequence, clock.Millis(recordTTL), r.kept, r.lost,
		p.node, p.id, p.former,
	}
}

// readRecord sets p.record, and creates it on the server if that has none. If the user may not, it clears p.recordKey.
func (p *primary) readRecord(ctx context.Context, conn wire.Conn, r recordRequest) error {
	sent := clock.Now()
	p.readAt = sent
	if p.recordKey == "" {
		return nil
	}
	reply, err := conn.Send(ctx, primaryScript.Command(true, 1, p.recordArgs(r)...)).Result()
	switch err := unidentifiedIfLasting(err); {
	case errors.Is(err, errUnidentified):
		p.recordKey = ""
		return nil
	case err != nil:
		return err
	}
	p.name = script.Field[string](reply, 0)
	if p.name == "" { // a proxy that spreads commands over several servers
		return errUnidentified
	}
	p.sequence, p.graceEnd, p.isDirectSuccessor = script.Field[int64](reply, 1), script.Field[int64](reply, 2), script.Field[int64](reply, 4) == 1
	if left := min(time.Duration(script.Field[int64](reply, 3))*time.Millisecond, contract.MaxGrace); left > 0 {
		p.graceLeft = left
		p.graceOverAt, p.graceLastsUntil = clock.Now().Add(left+left/100+time.Millisecond), sent.Add(left-left/100) // clocks drift
	}
	return nil
}
