package dashboard

import (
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
	recorded := func(ago time.Duration, lost int) holdfast.Takeover {
		return holdfast.Takeover{Recorded: true, Ago: ago, Kept: 3, Lost: lost}
	}
	var unchanged holdfast.Takeover
	for name, test := range map[string]struct {
		before, server string
		takeover       holdfast.Takeover
		want           []newPrimary
	}{
		"no change":           {"a:1", "a:1", unchanged, nil},
		"the first diagnosis": {"", "a:1", unchanged, nil},
		"an address at last":  {"the primary of the Sentinels", "a:1", unchanged, nil},
		"another address":     {"a:1", "b:1", unchanged, []newPrimary{{Server: "b:1"}}},
		"no Locker yet":       {"", "a:1", holdfast.Takeover{Pending: true}, []newPrimary{{Server: "a:1"}}},
		"all kept":            {"", "a:1", recorded(time.Second, 0), []newPrimary{{"a:1", 1000, true, 3, 0}}},
		"all kept, earlier":   {"", "a:1", recorded(10*time.Minute, 0), nil},
		"one lost, earlier":   {"a:1", "b:1", recorded(10*time.Minute, 1), []newPrimary{{"b:1", 600_000, true, 3, 1}}},
		"one lost, long ago":  {"", "a:1", recorded(time.Hour, 1), nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := diagnosed(holdfast.Finding{Server: test.server, Check: checkFailover, Takeover: test.takeover})
			seen := seenPrimaries{test.before: {}}.next(d)
			require.Equal(t, test.want, seen.recent(d), name)

			time.Sleep(failoverMemory)
			require.Empty(t, seen.next(d).recent(d), name)
		})
	}
}

func TestAddedMemberOfAClusterIsNoNewPrimary(t *testing.T) {
	primary := func(server string) []holdfast.Finding {
		return []holdfast.Finding{{Server: server, Check: "cluster"}, {Server: server, Check: checkFailover}}
	}
	for name, test := range map[string]struct {
		former []holdfast.Finding
		isNew  bool
	}{
		"the former member is still a primary": {former: primary("a:1")},
		"it is gone":                           {isNew: true},
		"it has become a replica":              {former: []holdfast.Finding{{Server: "a:1", Check: "cluster"}}, isNew: true},
		"it is a shard of a Ring":              {former: []holdfast.Finding{{Server: "a:1", Check: checkFailover}}, isNew: true},
	} {
		d := diagnosed(append(primary("b:1"), test.former...)...)
		require.Equal(t, test.isNew, len(seenPrimaries{"a:1": {}}.next(d).recent(d)) > 0, name)
	}
}
