package clients

import (
	"reflect"

	"github.com/redis/go-redis/v9"
)

// MaxDepth bounds a search through wrappers of wrappers, which may form a cycle.
const MaxDepth = 8

// Embedded returns the go-redis client that client is or embeds, or nil. It reads exported fields only, and calls no method.
func Embedded(client redis.UniversalClient) redis.UniversalClient {
	return embedded(reflect.ValueOf(client), 0)
}

func embedded(v reflect.Value, depth int) redis.UniversalClient {
	if depth > MaxDepth {
		return nil
	}
	if v.CanInterface() {
		if client, ok := reflect.TypeAssert[redis.UniversalClient](v); ok && IsKnown(client) && !reflect.ValueOf(client).IsNil() {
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

// IsKnown reports whether client has one of the types of go-redis.
func IsKnown(client redis.UniversalClient) bool {
	switch client.(type) {
	case *redis.Client, *redis.ClusterClient, *redis.Ring, *redis.MultiDBClient:
		return true
	}
	return false
}
