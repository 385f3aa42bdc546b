package redlock

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The methods of these lists act on each element: x.proxies[:3].hang() silences three instances.
type (
	servers []instance
	proxies []*faultproxy.Proxy
	rules   []*faultproxy.Handle
)

func each[T any](all []T, do func(T)) {
	for _, one := range all {
		do(one)
	}
}

func (all servers) kill()       { each(all, instance.Kill) }
func (all servers) restart()    { each(all, instance.Restart) }
func (all servers) resetStats() { each(all, instance.ResetStats) }

// do runs a command, which must succeed.
func (all servers) do(t testing.TB, command ...any) {
	each(all, func(s instance) { require.NoError(t, s.Admin().Do(t.Context(), command...).Err()) })
}

// calls returns how often the commands have run since resetStats, in total.
func (all servers) calls(commands ...string) (n int64) {
	for _, s := range all {
		stats := s.CommandStats()
		each(commands, func(name string) { n += stats[name] })
	}
	return n
}

func (all proxies) hang()                { each(all, (*faultproxy.Proxy).Hang) }
func (all proxies) dropReplies()         { each(all, (*faultproxy.Proxy).DropReplies) }
func (all proxies) heal()                { each(all, (*faultproxy.Proxy).Heal) }
func (all proxies) down()                { each(all, (*faultproxy.Proxy).Down) }
func (all proxies) cutAll()              { each(all, (*faultproxy.Proxy).CutAll) }
func (all proxies) resetLog()            { each(all, (*faultproxy.Proxy).ResetLog) }
func (all proxies) slow(d time.Duration) { each(all, func(p *faultproxy.Proxy) { p.Slow(d) }) }

func (all proxies) up(t testing.TB) {
	each(all, func(p *faultproxy.Proxy) { require.NoError(t, p.Up()) })
}

// maxCount returns the most matching commands that one proxy has seen since resetLog.
func (all proxies) maxCount(match matcher) (n int) {
	each(all, func(p *faultproxy.Proxy) { n = max(n, p.CountMatch(match)) })
	return n
}

func (all proxies) inject(r faultproxy.Rule) (injected rules) {
	each(all, func(p *faultproxy.Proxy) { injected = append(injected, p.Inject(r)) })
	return injected
}

func (all proxies) once(match matcher, do faultproxy.Action) rules {
	return all.inject(faultproxy.Rule{Match: match, Times: 1, Do: do})
}

func (all proxies) always(match matcher, do faultproxy.Action) rules {
	return all.inject(faultproxy.Rule{Match: match, Do: do})
}

// await waits until each rule has fired.
func (all rules) await(t testing.TB) {
	each(all, func(h *faultproxy.Handle) { require.NoError(t, h.WaitTimeout(patience)) })
}

// lift ends the rules, and lets go of what they hold.
func (all rules) lift() {
	each(all, (*faultproxy.Handle).Remove)
	each(all, (*faultproxy.Handle).Release)
}

type matcher = func(cmd []string) bool

// taking matches the requests for the lock of key, on instances that vote at once.
func taking(key string) matcher {
	s := newScripts(0, true, 0)
	return func(cmd []string) bool {
		if strings.EqualFold(cmd[0], "set") {
			return cmd[1] == key
		}
		return len(cmd) > 4 && cmd[3] == key && slices.Contains([]any{s.take.Digest(), s.accept.Digest(), s.stand.Digest(), s.standFenced.Digest()}, any(cmd[1]))
	}
}

// releasing matches the requests that give the lock of key up.
func releasing(key string) matcher {
	s := newScripts(0, true, 0)
	return func(cmd []string) bool {
		return len(cmd) > 4 && cmd[3] == key && (cmd[1] == s.giveUp.Digest() || cmd[1] == s.pass.Digest())
	}
}
