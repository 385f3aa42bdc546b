package redlock

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func TestListHidesOnlyTheKeysOfPlaces(t *testing.T) {
	for _, prefix := range []string{"", "{app}:"} {
		virtualCase(t, prefix, 3, func(t *testing.T, x *fleet) {
			l := x.locker(holdfast.WithPrefix(prefix))
			var held, listed []string
			for key, opts := range map[string][]holdfast.Option{
				"booking:slot:1400": {holdfast.WithHolder("10.0.0.1:8080")},
				"booking:slot:1":    {holdfast.WithHolder("10.0.0.1:8080"), holdfast.WithFencing()},
				"booking:slot:0900": {holdfast.WithoutQueue()},
				"booking:slot:0:a":  {holdfast.WithoutQueue()},
				"pool":              {holdfast.WithLimit(12), holdfast.WithHolder("10.0.0.1:8080")},
				"{tag}":             {holdfast.WithLimit(12), tokenOptions["expiring"]},
				"pool:slot:":        {holdfast.WithLimit(12), holdfast.WithoutQueue()},
			} {
				acquire(t, l, key, opts...)
				held = append(held, key)
			}
			for info, err := range l.List(t.Context(), "*") {
				require.NoError(t, err)
				listed = append(listed, info.Key)
			}
			require.ElementsMatch(t, held, listed)
		})
	}
}
