package main

import (
	"context"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
)

// What needs no server outside of this process runs as it stands.
func TestSameService(t *testing.T) {
	ttl = time.Minute // which a busy machine does not end, and nobody waits for here
	for _, on := range []string{"memory", "redis", "redlock", "etcd"} {
		t.Run(on, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			for _, do := range []func(context.Context, string, []*holdfast.Locker) error{serve, measure} {
				if err := run(ctx, on, "", do); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
	if run(t.Context(), "paper", "", serve) == nil {
		t.Error("paper is no foundation")
	}
}
