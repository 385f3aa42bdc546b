package etcd

import (
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// An acquisition is a key of its own: the name of the lock, "~/" and the owner.
//
//	orders/42~/web-1-4711-9f3c/6f1c8a52-0d6e-4e0b-9c3e-0a4a7f1f2b11
//
// In the name each "~" becomes "~0". So "~/" does not occur in it, and the keys of one lock are
// exactly those that begin with its name and "~/", also where names contain slashes, or begin
// with each other. A name without "~" stays as it is: a role on its beginning covers its keys.
const separator = "~/"

// names are the keys of one acquisition.
type names struct {
	lock string // what the keys of all holders and waiters of this lock begin with
	own  string
}

func namesOf(l holdfast.Lease) names {
	lock := escape(l.Key) + separator
	return names{lock: lock, own: lock + l.Owner}
}

// tickKey returns the key of the latest tick of a job that has succeeded.
func tickKey(name string) string { return escape(name) + tickSuffix }

const tickSuffix = "~tick"

// jobOf is the reverse of tickKey. It returns false for other keys.
func jobOf(key string) (name string, ok bool) {
	escaped, ok := strings.CutSuffix(key, tickSuffix)
	name = unescape(escaped)
	return name, ok && escape(name) == escaped
}

// lockOf returns the name of the lock that has a holder or waiter with this key. It returns false for other keys.
func lockOf(key string) (name string, ok bool) {
	escaped, _, ok := strings.Cut(key, separator)
	name = unescape(escaped)
	return name, ok && escape(name) == escaped
}

// notesOf returns what the keys of a lock's notes begin with.
func notesOf(name string) string { return escape(name) + "~wait/" }

func noteKey(note store.WaitNote) string { return notesOf(note.Key) + note.ID }

// markOf returns the key that a Break leaves for an owner.
func markOf(l holdfast.Lease) string { return escape(l.Key) + "~broken/" + l.Owner }

func unescape(escaped string) string { return strings.ReplaceAll(escaped, "~0", "~") }

func escape(name string) string { return strings.ReplaceAll(name, "~", "~0") }

// holderOf returns the holder's name in key, which is one of this lock's.
func (n names) holderOf(key []byte) string {
	owner := strings.TrimPrefix(string(key), n.lock)
	holder, _, _ := strings.CutLast(owner, "/")
	return holder
}

// left begins the value of a key that was released with WithMinHold: nobody has it, and nobody gets it. The value
// of a key whose owner holds or waits is the text of a queue.Entry, which sorts before this.
const left = "left"

// inUse reports whether kv is there, and its owner holds or waits.
func inUse(kv *mvccpb.KeyValue) bool { return kv != nil && string(kv.Value) < left }

// seconds is ttl as etcd counts leases: rounded up. A lease that lives longer than was asked is
// safe; one that lives shorter is not.
func seconds(ttl time.Duration) int64 {
	return max(1, int64((ttl+time.Second-1)/time.Second))
}

// inUse is the condition that the own key is in use.
func (n names) inUse() clientv3.Cmp { return clientv3.Compare(clientv3.Value(n.own), "<", left) }

// firstAndOwn are the operations that find the first key of the lock, and the own one.
func (n names) firstAndOwn() []clientv3.Op {
	return []clientv3.Op{clientv3.OpGet(n.lock, clientv3.WithFirstCreate()...), clientv3.OpGet(n.own)}
}
