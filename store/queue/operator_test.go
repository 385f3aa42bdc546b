package queue

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/group"
)

func TestStoreMayCreateItsOperatorLate(t *testing.T) {
	const entries = 100
	s := &operatedStore{}
	l, err := holdfast.NewWithStore(s)
	require.NoError(t, err)
	defer l.Close()

	backend := &oneQueue{}
	for range entries {
		backend.queue = append(backend.queue, Entry{Owner: identity.NewOwner("dead")})
	}
	s.Operator = NewOperator(backend, store.Settings{Broken: func(string) {}}, new(group.Group))
	_, err = l.BreakHolder(t.Context(), "dead")
	require.NoError(t, err)
	require.Empty(t, backend.queue)
	require.Less(t, backend.entriesRead, 10*entries, "the breaks must share a read of the queue")
}

// grantingStore grants each lock, and never uses its Operator.
type grantingStore struct {
	*Operator
	store.Store
}

func (grantingStore) Acquire(context.Context, store.Request) (store.Grant, error) {
	return store.Grant{Token: 1}, nil
}

func (grantingStore) Release(context.Context, store.Lease) error  { return nil }
func (grantingStore) Describe(context.Context, []store.Described) {}

func TestLeadOnAStoreWhoseOperatorIsNotSetUp(t *testing.T) {
	for name, o := range map[string]*Operator{"nil": nil, "zero": {}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, err := holdfast.NewWithStore(&grantingStore{Operator: o})
				require.NoError(t, err)
				defer l.Close()

				hasLed := false
				err = l.Lead(t.Context(), "k", func(context.Context) error {
					hasLed = true
					return nil
				})
				require.NoError(t, err)
				require.True(t, hasLed)
			})
		})
	}
}
