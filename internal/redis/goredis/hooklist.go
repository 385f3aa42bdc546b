package goredis

import (
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

// hookList is a read-only view of a client's list of hooks, which go-redis does not export. It is the
// only private field that holdfast reads. The load is atomic, as in go-redis.
//
// The public API cannot run dial hooks or the hooks of a Cluster or Ring client, and does not tell when a hook has been
// added. If a later version stores the list differently, clients are treated as wrappers, and New and Diagnose warn.
type hookList struct {
	hooks *atomic.Pointer[[]redis.Hook] // points to a struct that begins with the list
}

// hooksOf returns the hooks of a [redis.Client], [redis.ClusterClient] or [redis.Ring].
func hooksOf(client redis.UniversalClient) hookList {
	mixin := reflect.ValueOf(client).Elem().FieldByName("hooksMixin")
	if mixin.Kind() != reflect.Struct {
		return hookList{}
	}
	state := mixin.FieldByName("state")
	if state.Kind() != reflect.Pointer || state.IsNil() || !pointsToHooks(state.Type()) {
		return hookList{}
	}
	return hookList{(*atomic.Pointer[[]redis.Hook])(state.UnsafePointer())}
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

// readable reports whether this version of go-redis stores hooks in the expected form.
func (h hookList) readable() bool { return h.hooks != nil }

// list returns the hooks, the outermost first, or nil if they are not readable. Hooks are only ever added.
func (h hookList) list() []redis.Hook {
	if h.hooks == nil {
		return nil
	}
	return *h.hooks.Load()
}
