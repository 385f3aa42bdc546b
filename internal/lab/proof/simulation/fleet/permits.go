package fleet

import (
	"context"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
)

// Permit is one option WithPermit. Its limit is 1 for the share Whole, and 2 for Half.
type Permit struct {
	Key   string
	Share judge.Share
}

func (p Permit) option() holdfast.Option {
	return holdfast.WithPermit(p.Key, int(judge.Whole/p.Share))
}

// WithPermits returns the Habit with calls that also take these permits, in this order.
func (b Habit) WithPermits(permits ...Permit) Habit {
	b.permits = permits
	return b
}

// acquireWithPermits is one call for key and the Habit's permits. The judge sees a call and a hold for each of them.
func (r *round) acquireWithPermits(ctx context.Context, key string, opts []holdfast.Option) {
	calls := []*judge.Call{r.ask(key)}
	for _, permit := range r.permits {
		call := r.ask(permit.Key)
		call.Share = permit.Share
		calls, opts = append(calls, call), append(opts, permit.option())
	}
	r.acquireTogether(ctx, calls, []string{key}, opts)
}
