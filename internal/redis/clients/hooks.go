package clients

import (
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// Hooks is a read-only view of a client's list of hooks, which go-redis does not export. It is the
// only private field that holdfast reads. The load is atomic, as in go-redis.
//
// The command hooks of a [redis.Client] are run through public API instead. That API cannot run dial
// hooks or the hooks of a Cluster or Ring client, and does not tell when a hook has been added. If a later version
// stores the list differently, New and Diagnose warn: dial hooks are then skipped, and Cluster and Ring clients are
// treated as wrappers.
type Hooks struct {
	list *atomic.Pointer[[]redis.Hook] // points to a struct that begins with the list
}

// HooksOf returns the Hooks of a [redis.Client], [redis.ClusterClient] or [redis.Ring].
func HooksOf(client redis.UniversalClient) Hooks {
	mixin := reflect.ValueOf(client).Elem().FieldByName("hooksMixin")
	if mixin.Kind() != reflect.Struct {
		return Hooks{}
	}
	state := mixin.FieldByName("state")
	if state.Kind() != reflect.Pointer || state.IsNil() || !pointsToHooks(state.Type()) {
		return Hooks{}
	}
	return Hooks{(*atomic.Pointer[[]redis.Hook])(state.UnsafePointer())}
}

// pointsToHooks reports whether t is *atomic.Pointer[T], for a struct T whose first field is a list of hooks.
func pointsToHooks(t reflect.Type) bool {
	t = t.Elem()
	if t.PkgPath() != "sync/atomic" || !strings.HasPrefix(t.Name(), "Pointer[") {
		return false
	}
	for t = t.Field(0).Type; t.Kind() == reflect.Array || t.Kind() == reflect.Pointer; { // its first field names T
		t = t.Elem()
	}
	return t.Kind() == reflect.Struct && t.NumField() > 0 && t.Field(0).Type == reflect.TypeFor[[]redis.Hook]()
}

// Readable reports whether this version of go-redis stores hooks in the expected form.
func (h Hooks) Readable() bool { return h.list != nil }

// List returns the hooks, the outermost first, or nil if they are not readable. Hooks are only ever added.
func (h Hooks) List() []redis.Hook {
	if h.list == nil {
		return nil
	}
	return *h.list.Load()
}
