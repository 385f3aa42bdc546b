package redisstore

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// ownership reads an answer that says whether the key was the owner's.
func (s *Store) ownership(reply any, err error) error {
	switch text, refused := reply.(string); {
	case err != nil, reply == int64(1):
		return err
	case reply == int64(0):
		return &contract.LostError{Reason: contract.LostGone}
	case reply == int64(-1):
		return &contract.LostError{Reason: contract.LostTaken}
	case refused:
		return s.grade(refusal.Reply(text))
	}
	return unexpected(reply)
}

// grant reads the answer of a script that takes a lock: a code, a token or the holder's value, and a PTTL.
func grant(key string, fenced bool, reply any, err error) (contract.Grant, error) {
	if err != nil {
		return contract.Grant{}, err
	}
	code, text, left := field[any](reply, 0), field[string](reply, 1), leftOf(field[int64](reply, 2))
	switch code {
	case int64(0), int64(-1):
		return contract.Grant{}, &contract.HeldError{Key: key, Holder: identity.Holder(text), TTL: left, Full: code == int64(-1)}
	case int64(1), int64(2):
		token, err := strconv.ParseInt(text, 10, 64)
		if err != nil || fenced && token <= 0 {
			return contract.Grant{}, refusal.Final(fmt.Errorf("the fence counter is gone, or holds %q", text))
		}
		g := contract.Grant{Token: fencing.Token(token)}
		if code == int64(2) {
			g.Left = max(left, time.Millisecond)
		}
		return g, nil
	}
	return contract.Grant{}, unexpected(reply)
}

// field returns element i of a list, or the zero value if there is none of that type.
func field[T any](reply any, i int) (value T) {
	if all, _ := reply.([]any); i < len(all) {
		value, _ = all[i].(T)
	}
	return value
}

func unexpected(reply any) error { return fmt.Errorf("lock script: unexpected answer %v", reply) }

// leftOf converts a PTTL answer: -1 means no expiry, 0 less than a millisecond.
func leftOf(pttl int64) time.Duration { return time.Duration(cmp.Or(pttl, 1)) * time.Millisecond }
