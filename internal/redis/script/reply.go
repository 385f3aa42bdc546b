package script

import (
	"cmp"
	"time"
)

// Field returns element i of a reply that is a list, or the zero value if there is none of that type.
func Field[T any](reply any, i int) (value T) {
	if all, _ := reply.([]any); i < len(all) {
		value, _ = all[i].(T)
	}
	return value
}

// maxLeft caps the result of Left. Redis accepts TTLs that overflow a Duration, and callers add it to the time.
const maxLeft = 200 * 365 * 24 * time.Hour

// Left converts an answer of PTTL, in which -1 means no expiry, and 0 less than a millisecond.
func Left(pttl int64) time.Duration {
	pttl = min(max(pttl, -maxLeft.Milliseconds()), maxLeft.Milliseconds())
	return time.Duration(cmp.Or(pttl, 1)) * time.Millisecond
}
