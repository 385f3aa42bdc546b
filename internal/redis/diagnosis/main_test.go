package diagnosis_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const patience = 20 * time.Second

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "16") // these tests wait more than they work
	leaktest.Main(m)
}

// once makes a client give up at the first error.
func once(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 }

func aclUser(t *testing.T, s *redistest.Server, rules ...string) *redis.Client {
	t.Helper()
	args := []any{"ACL", "SETUSER", "app", "reset", "resetchannels", "on", ">secret"} // Redis 6.2 begins with all channels
	for _, r := range rules {
		args = append(args, r)
	}
	require.NoError(t, s.Admin().Do(t.Context(), args...).Err())
	return s.Client(func(o *redis.Options) { o.Username, o.Password = "app", "secret" })
}

// documentedRights are those that the manual names for the default path.
var documentedRights = []string{
	"~locks:*", "~{locks:*", "&holdfast:*", "+set", "+get", "+pttl", "+pexpire", "+del", "+eval", "+evalsha", "+time", "+exists",
	"+zadd", "+zcard", "+zpopmin", "+zrange", "+zrank", "+zrem", "+zscore", "+hget", "+hset", "+hdel", "+hgetall", "+publish", "+subscribe",
}

func diagnosed(t *testing.T, client redis.UniversalClient, opts ...holdfast.Option) *holdfast.Diagnosis {
	t.Helper()
	d, err := holdfast.Diagnose(t.Context(), client, opts...)
	require.NoError(t, err)
	return d
}

// requireFinding looks for a finding whose text contains all parts.
func requireFinding(t *testing.T, d *holdfast.Diagnosis, check string, level holdfast.Level, parts ...string) {
	t.Helper()
	require.True(t, slices.ContainsFunc(d.Findings, func(f holdfast.Finding) bool {
		return f.Check == check && f.Level == level &&
			!slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(f.Text, part) })
	}), "%s %v %q in:\n%s", check, level, parts, listed(d))
}

// requireNo looks for findings of a check with a level.
func requireNo(t *testing.T, d *holdfast.Diagnosis, check string, level holdfast.Level) {
	t.Helper()
	require.False(t, slices.ContainsFunc(d.Findings, func(f holdfast.Finding) bool {
		return f.Check == check && f.Level == level
	}), "%s %v in:\n%s", check, level, listed(d))
}

func listed(d *holdfast.Diagnosis) string {
	var b strings.Builder
	for _, f := range d.Findings {
		fmt.Fprintln(&b, f.Server, f.Check, f.Level, f.Text)
	}
	return b.String()
}

// requireNothingLeft makes sure that a diagnosis has left no key and no subscription.
func requireNothingLeft(t *testing.T, s *redistest.Server) {
	t.Helper()
	require.Empty(t, s.Keys())
	redistest.Eventually(t, patience, "no subscription", func() bool {
		c := s.Admin()
		return len(c.PubSubChannels(t.Context(), "holdfast:*").Val())+len(c.PubSubShardChannels(t.Context(), "*").Val()) == 0
	})
}

// soundVersion is what is said of the version of the server that tests run on.
func soundVersion(t *testing.T) holdfast.Level {
	if redistest.Before(t, 7, 0) {
		return holdfast.DiagnosisWarning
	}
	return holdfast.DiagnosisOK
}
