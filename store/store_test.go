package store_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// The store of the example keeps the contract.
func TestExampleStore(t *testing.T) {
	stores := map[*testing.T]*mapStore{}
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			if stores[t] == nil {
				stores[t] = &mapStore{locks: map[string]entry{}}
			}
			l, err := holdfast.NewWithStore(stores[t], opts...)
			require.NoError(t, err)
			return l
		},
	})
}
