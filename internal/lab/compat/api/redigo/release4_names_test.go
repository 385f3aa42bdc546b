package api

import (
	"github.com/gomodule/redigo/redis"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/redigo"
)

// Functions.
var (
	_ func(pool *redis.Pool, opts ...holdfast.Option) (*holdfast.Locker, error) = redigo.New
)
