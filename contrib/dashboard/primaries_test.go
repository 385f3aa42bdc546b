package dashboard

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func diagnosed(findings ...holdfast.Finding) outcome[*holdfast.Diagnosis] {
	return outcome[*holdfast.Diagnosis]{result: result[*holdfast.Diagnosis]{value: &holdfast.Diagnosis{Findings: findings}}, at: time.Now()}
}

func TestNewPrimaries(t *testing.T) {
	recorded := func(ago string, lost int) string {
		return fmt.Sprintf("This server replaced another primary at 2000-01-01T00:00:00Z, %s ago. Its grace period has ended. Locks kept: 3, lost: %d.", ago, lost)
	}
	const unchanged = "This server is not known to have replaced another primary."
	for name, test := range map[string]struct {
		before, server, text string
		want                 []newPrimary
	}{
		"no change":           {"a:1", "a:1", unchanged, nil},
		"the first diagnosis": {"", "a:1", unchanged, nil},
		"an address at last":  {"the primary of the Sentinels", "a:1", unchanged, nil},
		"another address":     {"a:1", "b:1", "The options have WithGrace(0).", []newPrimary{{Server: "b:1"}}},
		"no Locker yet":       {"", "a:1", unrecordedChange + ".", []newPrimary{{Server: "a:1"}}},
		"all kept":            {"", "a:1", recorded("1s", 0), []newPrimary{{"a:1", 1000, true, 3, 0}}},
		"all kept, earlier":   {"", "a:1", recorded("10m0s", 0), nil},
		"one lost, earlier":   {"a:1", "b:1", recorded("10m0s", 1), []newPrimary{{"b:1", 600_000, true, 3, 1}}},
		"one lost, long ago":  {"", "a:1", recorded("1h0m0s", 1), nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := diagnosed(holdfast.Finding{Server: test.server, Check: checkFailover, Text: test.text})
			seen := seenPrimaries{test.before: {}}.next(d)
			require.Equal(t, test.want, seen.recent(d), name)

			time.Sleep(failoverMemory)
			require.Empty(t, seen.next(d).recent(d), name)
		})
	}
}
