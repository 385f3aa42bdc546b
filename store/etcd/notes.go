package etcd

import (
	"context"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast/store"
)

// noteLeases remembers the leases of the notes that are written. The notes of one wait share a lease, so keeping them costs
// no write.
type noteLeases struct {
	mu    sync.Mutex
	byKey map[string]clientv3.LeaseID
}

// take forgets notes, and returns their distinct leases: NoLease for those that have none.
func (n *noteLeases) take(notes []store.WaitNote) (ids []clientv3.LeaseID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, note := range notes {
		ids = append(ids, n.byKey[noteKey(note)])
		delete(n.byKey, noteKey(note))
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (n *noteLeases) set(notes []store.WaitNote, id clientv3.LeaseID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, note := range notes {
		n.byKey[noteKey(note)] = id
	}
}

// NoteWaits implements [store.WaitRecorder].
func (s *etcdStore) NoteWaits(ctx context.Context, notes []store.WaitNote, ttl time.Duration) error {
	if len(notes) == 0 {
		return nil
	}
	ids := s.notes.take(notes)
	if len(ids) == 1 && ids[0] != clientv3.NoLease {
		renewed := s.renewers.renew(ctx, ids)[0]
		if renewed.err != nil || renewed.ttl >= seconds(ttl) {
			s.notes.set(notes, ids[0])
			return s.classify(renewed.err)
		}
	}
	return s.classify(s.putNotes(ctx, notes, ttl))
}

func (s *etcdStore) putNotes(ctx context.Context, notes []store.WaitNote, ttl time.Duration) error {
	l, err := s.grant(ctx, seconds(ttl))
	if err != nil {
		return err
	}
	ops := make([]clientv3.Op, len(notes))
	for i, note := range notes {
		ops[i] = clientv3.OpPut(noteKey(note), note.Text, clientv3.WithLease(l.id))
	}
	err = sendInParts(ops, func(part []clientv3.Op) error {
		_, err := s.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return s.client.Txn(ctx).Then(part...).Commit()
		})
		return err
	})
	if err != nil {
		s.revoke(l.id, l.secs)
		return err
	}
	s.notes.set(notes, l.id)
	return nil
}

// ForgetWaits implements [store.WaitRecorder], in the background.
func (s *etcdStore) ForgetWaits(_ context.Context, notes []store.WaitNote) error {
	for _, id := range s.notes.take(notes) {
		s.revoke(id, 0)
	}
	s.group.Start(func() { s.reportBroken(notes) }) // ends with revokeLimit
	return nil
}

// reportBroken tells the Locker which locks were broken during a wait, as WithDeadlockBreak does. Their work now goes on,
// and they may have no watch.
func (s *etcdStore) reportBroken(notes []store.WaitNote) {
	ctx, cancel := context.WithTimeout(s.open, revokeLimit)
	defer cancel()
	ops := make([]clientv3.Op, len(notes))
	for i, note := range notes {
		ops[i] = clientv3.OpGet(markOf(store.Lease{Key: note.Key, Owner: note.Owner}))
	}
	_ = sendInParts(ops, func(part []clientv3.Op) error { // After an error the next renewal finds out.
		resp, err := s.read(ctx, 0, part...)
		if err != nil {
			return err
		}
		for i := range part {
			if firstKey(resp, i) != nil {
				s.broken(notes[i].Owner)
			}
		}
		notes = notes[len(part):]
		return nil
	})
}

// ReadsNotesFirst lets a deadlock check skip the holders of a key that has no notes.
func (*etcdStore) ReadsNotesFirst() {}

// Notes implements [queue.Backend].
func (b backend) Notes(ctx context.Context, key string) (texts []string, err error) {
	resp, err := b.read(ctx, 0, clientv3.OpGet(notesOf(key), clientv3.WithPrefix()))
	if err != nil {
		return nil, b.classify(err)
	}
	for _, kv := range resp.Responses[0].GetResponseRange().GetKvs() {
		texts = append(texts, string(kv.Value))
	}
	return texts, nil
}
