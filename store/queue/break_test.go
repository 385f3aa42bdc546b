package queue

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/group"
)

// oneQueue is a Backend with one lock. It counts the entries that are read.
type oneQueue struct {
	Backend
	queue       Queue
	entriesRead int
	change      func(Queue) Queue // runs before the first Delete
}

func (*oneQueue) Keys(context.Context, string, string) ([]string, string, error) {
	return []string{"k"}, "", nil
}

func (b *oneQueue) Read(_ context.Context, _ []string, detail Detail) ([]Queue, error) {
	q := b.queue
	if detail == WithHolders {
		q = q[:q.Holders()]
	}
	b.entriesRead += len(q)
	return []Queue{slices.Clone(q)}, nil
}

func (b *oneQueue) Delete(_ context.Context, e Entry) (bool, error) {
	if b.change != nil {
		b.queue, b.change = b.change(b.queue), nil
	}
	at := b.queue.indexOfOwner(e.Owner)
	if at < 0 || b.queue[at].Version != e.Version {
		return false, nil
	}
	b.queue = slices.Delete(b.queue, at, at+1)
	return true, nil
}

// operatedStore has the interfaces of the stores on etcd and ZooKeeper. Only the methods of its Operator may be called.
type operatedStore struct {
	*Operator
	unusedMethods
}

type unusedMethods struct {
	store.Store
	store.Awaiter
	store.WaitRecorder
}

func TestBreakHolderReadsEachEntryOnlyAFewTimes(t *testing.T) {
	const each = 200
	isDead := func(e Entry) bool { return identity.Holder(e.Owner) == "dead" }
	for name, c := range map[string]struct {
		kind   store.Kind
		change func(Queue) Queue
		broken int
	}{
		"waiters":          {broken: 1},
		"readers":          {kind: store.Kind{Shared: true}, broken: each},
		"places":           {kind: store.Kind{Limit: each, Places: 1}, broken: each / 2},
		"the session ends": {change: func(q Queue) Queue { return slices.DeleteFunc(q, isDead) }},
		"the entries change": {broken: 1, change: func(q Queue) Queue {
			for i := range q {
				q[i].Version++
			}
			return q
		}},
	} {
		t.Run(name, func(t *testing.T) {
			backend := &oneQueue{change: c.change}
			for _, holder := range slices.Repeat([]string{"dead", "alive"}, each) {
				backend.queue = append(backend.queue, Entry{Owner: identity.NewOwner(holder), Kind: c.kind})
			}
			o := NewOperator(backend, store.Settings{Broken: func(string) {}}, new(group.Group))
			l, err := holdfast.NewWithStore(&operatedStore{Operator: o})
			require.NoError(t, err)
			defer l.Close()

			broken, err := l.BreakHolder(t.Context(), "dead")
			require.NoError(t, err)
			require.Equal(t, c.broken, broken)
			require.Len(t, backend.queue, each)
			require.False(t, slices.ContainsFunc(backend.queue, isDead))
			require.Less(t, backend.entriesRead, 10*each)
		})
	}
}
