package fencing_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// Stored bytes are either refused with ErrFormat or an object that survives being written again.
// An object that has lost its end is refused.
func FuzzDecodeObject(f *testing.F) {
	f.Add([]byte("holdfast object 1\n" + `{"version":"v","token":17,"owner":"worker/abc","stamp":"s","size":3}` + "\na\nb"))
	f.Add([]byte("holdfast object 1\n{}\n"))
	f.Add([]byte("plain data"))
	f.Fuzz(func(t *testing.T, stored []byte) {
		object, err := fencing.DecodeObject(stored)
		if err != nil {
			require.ErrorIs(t, err, fencing.ErrFormat)
			return
		}
		encoded, err := fencing.EncodeObject(object)
		require.NoError(t, err)
		again, err := fencing.DecodeObject(encoded)
		require.NoError(t, err)
		require.Equal(t, object, again)

		_, err = fencing.DecodeObject(stored[:len(stored)-1])
		require.ErrorIs(t, err, fencing.ErrFormat)
	})
}
