package failover

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/store"
)

func TestUnconfirmedGrantClaimsNoChange(t *testing.T) {
	for _, cause := range []error{errFormerPrimary, fmt.Errorf("%w: timeout", errFormerPrimary), store.ErrLost} {
		err := &unconfirmedError{cause}
		assert.ErrorIs(t, err, contract.ErrPrimaryChanged, "the Locker retries")
		assert.NotErrorIs(t, err, store.ErrLost)
		assert.ErrorContains(t, err, "could not confirm the primary in time")
		assert.NotContains(t, err.Error(), "primary changed")
	}
}

func TestSuccessorMayGrant(t *testing.T) {
	for _, c := range []struct {
		name      string
		changes   uint32
		direct    bool
		graceLeft time.Duration
		want      bool
	}{
		{"there is no successor", 0, false, 0, false},
		{"its grace is running", 1, true, sec, false},
		{"its grace may be over", 1, true, 0, true},
		{"the Locker has missed a primary", 1, false, sec, true},
		{"it has found two", 2, true, sec, true},
	} {
		var p primary
		p.isDirectSuccessor, p.graceLastsUntil = c.direct, present.Add(c.graceLeft)
		assert.Equal(t, c.want, p.successorMayGrant(c.changes, present), c.name)
	}
}
