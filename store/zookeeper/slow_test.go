package zookeeper_test

import (
	"testing"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

func TestSuddenlySlow(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	storetest.SuddenlySlow(t, server(t)[0], func(servers []string, ttl holdfast.Option) *holdfast.Locker {
		return locker(t, servers, ttl, zookeeper.WithRoot("/slow"))
	})
}
