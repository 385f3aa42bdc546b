package clients

import (
	"fmt"
	"reflect"

	"github.com/redis/go-redis/v9"
)

// maxDepth bounds the search through wrappers of wrappers, which may form a cycle.
const maxDepth = 8

// Unwrap follows the HoldfastClient methods of wrappers, and returns the last client that they lead to. The name
// is one that no wrapper has by chance: to bypass one that changes keys would let in a second holder.
func Unwrap(client redis.UniversalClient) redis.UniversalClient {
	for range maxDepth {
		wrapper, ok := client.(interface{ HoldfastClient() redis.UniversalClient })
		if !ok {
			break
		}
		inner := wrapper.HoldfastClient()
		if IsNil(inner) {
			break
		}
		client = inner
	}
	return client
}

// embedded returns the go-redis client that a wrapper embeds, or nil. It reads exported fields only.
func embedded(v reflect.Value, depth int) redis.UniversalClient {
	if depth > maxDepth {
		return nil
	}
	if v.CanInterface() {
		if client, ok := reflect.TypeAssert[redis.UniversalClient](v); ok && !IsNil(client) && kindOf(client) != Wrapper {
			return client
		}
	}
	if v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	if v = reflect.Indirect(v); v.Kind() != reflect.Struct {
		return nil
	}
	for i := range v.NumField() {
		if !v.Type().Field(i).Anonymous {
			continue
		}
		if client := embedded(v.Field(i), depth+1); client != nil {
			return client
		}
	}
	return nil
}

// Pooled reports whether lock commands must go through the client's methods, and so through its pool.
func (c Client) Pooled() bool {
	return c.Kind == Wrapper || (c.Sharded() && !c.Hooks.Readable())
}

// Limitation describes, for the user, what locks cannot promise with this client. It is empty for most
// clients, and otherwise completes a sentence that begins with "the".
func (c Client) Limitation() string {
	const risk = "so locks use its pool, where busy or dead connections can cost a lock"
	switch {
	case c.Kind == Wrapper:
		return fmt.Sprintf("client is wrapped in %T, %s: pass the underlying client, "+
			"or give the wrapper a method HoldfastClient() redis.UniversalClient", c.UniversalClient, risk)
	case c.Hooks.Readable(), c.Kind == MultiDB:
		return ""
	case c.Pooled():
		return fmt.Sprintf("hooks of a client of go-redis %s cannot be read, %s: update holdfast", redis.Version(), risk)
	}
	return fmt.Sprintf("dial hooks of a client of go-redis %s cannot be read, "+
		"so they do not run for the connections of locks: update holdfast", redis.Version())
}
