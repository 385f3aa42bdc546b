package zookeeper

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast/store"
)

// notePrefix begins the name of a note, an ephemeral node beside those of the holders. The name has no ",", so no release takes
// it for a ticket.
const notePrefix = "~wait-"

func (s *zkStore) notePath(note store.WaitNote) string {
	return s.pathOf(note.Key) + "/" + notePrefix + escape(note.ID)
}

// NoteWaits implements [store.WaitRecorder]. A note stays until it is forgotten, or the session ends. So this awaits each
// reply even if ctx is canceled: a request that it left behind might come after that of ForgetWaits.
func (s *zkStore) NoteWaits(ctx context.Context, notes []store.WaitNote, _ time.Duration) error {
	c, err := s.link.connected(ctx)
	if err != nil {
		return err
	}
	for _, note := range notes {
		err := cmp.Or(s.createNote(c, note), ctx.Err())
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *zkStore) createNote(c *connection, note store.WaitNote) error {
	path := s.notePath(note)
	_, _, err := c.get(path) // a Create that fails costs a write too
	if !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	err = c.send(true, func(client *zk.Conn) error {
		_, err := client.Create(path, []byte(note.Text), zk.FlagEphemeral, s.acl)
		return err
	})
	if isConflict(err) { // it is there, or the lock is not
		return nil
	}
	return err
}

// ForgetWaits implements [store.WaitRecorder], in the background and through an outage.
func (s *zkStore) ForgetWaits(_ context.Context, notes []store.WaitNote) error {
	s.group.Start(func() { // ends with the link, at the latest
		for _, note := range notes {
			_, _ = s.retry(s.link.ctx, func(c *connection) (struct{}, error) { // if it is refused, the note ends with the session
				s.reportBroken(c, note)
				return struct{}{}, c.send(true, func(client *zk.Conn) error { return client.Delete(s.notePath(note), -1) })
			})
		}
	})
	return nil
}

// reportBroken tells the Locker if a lock was broken during a wait, as WithDeadlockBreak does. Its work now goes on, and it
// may have no watch.
func (s *zkStore) reportBroken(c *connection, note store.WaitNote) {
	_, path := s.heldNode(store.Lease{Key: note.Key, Owner: note.Owner})
	if path == "" {
		return
	}
	_, err := c.czxid(path) // After another error the next renewal finds out.
	if errors.Is(err, zk.ErrNoNode) {
		s.broken(note.Owner)
	}
}

// ReadsNotesFirst lets a deadlock check skip the holders of a key that has no notes.
//
// The notes are then read before [connection.catchUp], so a server that lags behind delays the detection. It cannot make up a
// deadlock: the reads of a session never go back in time, so what two walks have both seen has existed together.
func (*zkStore) ReadsNotesFirst() {}

// Notes implements [queue.Backend].
func (b backend) Notes(ctx context.Context, key string) ([]string, error) {
	parent := b.pathOf(key)
	return b.retry(ctx, func(c *connection) ([]string, error) {
		names, _, err := c.children(parent)
		if err != nil {
			return nil, ignoreMissing(err)
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, notePrefix) })
		texts, err := readEach(ctx, names, func(name string) (string, error) { return c.text(parent + "/" + name) })
		return slices.DeleteFunc(texts, func(text string) bool { return text == "" }), err
	})
}
