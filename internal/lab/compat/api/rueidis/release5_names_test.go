package api

import (
	rueidisclient "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/rueidis"
)

// Functions.
var (
	_ func(clients []rueidisclient.Client, opts ...holdfast.Option) (*holdfast.Locker, error) = rueidis.NewMajority
)
