package api

import (
	valkeyclient "github.com/valkey-io/valkey-go"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/valkey"
)

// Functions.
var (
	_ func(clients []valkeyclient.Client, opts ...holdfast.Option) (*holdfast.Locker, error) = valkey.NewMajority
)
