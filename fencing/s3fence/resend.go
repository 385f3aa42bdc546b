package s3fence

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/middleware"
)

// The client resends a write whose reply was lost. If the first attempt was stored, the copy conflicts with it. So
// such a conflict does not mean that nothing was stored.

var errMayBeStored = errors.New("the write may have been stored: the client resent it after an attempt with an unknown outcome, " +
	"and the copy was refused; read the object before you repeat the change")

// attempts watches the attempts of one write.
type attempts struct {
	mayBeStored bool // An attempt has failed with an unknown outcome.
}

// watch is an option of PutObject. The last middleware of the finalize step runs inside the client's retries.
func (a *attempts) watch(o *s3.Options) {
	s3.WithAPIOptions(func(stack *middleware.Stack) error {
		return stack.Finalize.Add(middleware.FinalizeMiddlewareFunc("s3fence.attempts", a.handle), middleware.After)
	})(o)
}

func (a *attempts) handle(
	ctx context.Context, in middleware.FinalizeInput, next middleware.FinalizeHandler,
) (middleware.FinalizeOutput, middleware.Metadata, error) {
	out, metadata, err := next.HandleFinalize(ctx, in)
	if err != nil && !storedNothing(err) {
		a.mayBeStored = true
	}
	return out, metadata, err
}

// storedNothing reports whether an attempt that has failed with err certainly had no effect. A status of 500 or more
// does not prove that, because it may come from a proxy that has lost the reply.
func storedNothing(err error) bool {
	if network, ok := errors.AsType[*net.OpError](err); ok && network.Op == "dial" {
		return true
	}
	if api, ok := errors.AsType[smithy.APIError](err); ok && api.ErrorCode() == "SlowDown" {
		return true
	}
	status := statusOf(err)
	return status >= http.StatusBadRequest && status < http.StatusInternalServerError
}

// confirm returns nil if the object is that of the write with this stamp, whose copy has failed with conflict.
// Otherwise another write may have replaced it, or the first attempt may still be in flight.
func (b *Bucket) confirm(ctx context.Context, name, stamp string, conflict error) error {
	current, err := b.Read(ctx, name)
	if err == nil && stamp != "" && current.Stamp == stamp {
		return nil
	}
	return fmt.Errorf("s3fence: %q: %w: %w", name, errMayBeStored, conflict)
}
