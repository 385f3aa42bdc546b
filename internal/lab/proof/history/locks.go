package history

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// step is a grant of a lock, or the end of a hold.
type step struct {
	*hold
	grant bool
}

// lockState is a lock as the model sees it.
type lockState struct {
	holder *hold // nil: it is free
	token  int64 // the latest
}

// lockModel allows a grant only when the lock is free, if exclusive, and with a token
// greater than the latest, if ordered. Grants without a token have no place in that order.
func lockModel(exclusive, ordered bool, before int64) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return lockState{token: before} },
		Step: func(state, input, _ any) (bool, any) {
			s, in := state.(lockState), input.(step)
			if !in.grant {
				return s.holder == in.hold, lockState{token: s.token}
			}
			if exclusive {
				if s.holder != nil {
					return false, s
				}
				s.holder = in.hold
			}
			if ordered && in.Token != 0 {
				if in.Token <= s.token {
					return false, s
				}
				s.token = in.Token
			}
			return true, s
		},
		Hash: func(state any) uint64 { return uint64(state.(lockState).token) },
	}
}

func (h *hold) span() (from, to time.Duration) { return h.from, max(h.to, h.end()) }

// steps returns the operations of the model, in the order of their beginnings. The end of a
// hold is taken as early as it can have been: a later one would only be in the way.
func steps(holds []*hold, exclusive bool) []porcupine.Operation {
	var ops []porcupine.Operation
	for i, h := range holds {
		ops = append(ops, porcupine.Operation{ClientId: i, Input: step{h, true}, Call: int64(h.from), Return: int64(h.to)})
		if exclusive {
			_, end := h.span()
			ops = append(ops, porcupine.Operation{ClientId: i, Input: step{h, false}, Call: int64(h.end()), Return: int64(end)})
		}
	}
	slices.SortStableFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	return ops
}

// grants judges those of one key.
func (j *judge) grants(key string, holds []*hold) {
	j.verdict.Holds += len(holds)
	for _, h := range holds {
		if h.by != nil && h.sure > h.to {
			j.verdict.Proved++
		}
	}
	exclusive := slices.Contains(j.rules, Exclusion)
	if exclusive {
		for _, h := range holds {
			if h.revived != nil {
				j.find(Exclusion, key, "a lock that was lost is held again", h.call, h.ended, h.revived)
			}
		}
		exclusive = j.allowed(Exclusion, key, holds, true, false)
	}
	if slices.Contains(j.rules, Order) {
		j.allowed(Order, key, holds, exclusive, true)
	}
}

// allowed reports whether the model allows the grants, and finds why not.
func (j *judge) allowed(rule Rule, key string, holds []*hold, exclusive, ordered bool) bool {
	token := int64(0)
	for _, piece := range cut(holds, nil) {
		left, legal := j.check(rule, key, lockModel(exclusive, ordered, token), steps(piece, exclusive))
		if !legal {
			j.explain(rule, key, holds, exclusive, left.Input.(step).hold)
			return false
		}
		for _, h := range piece {
			token = max(token, h.Token)
		}
	}
	return true
}

// explain finds two grants that cannot both be. There always are two: an order that each pair
// allows is one that all allow.
func (j *judge) explain(rule Rule, key string, holds []*hold, exclusive bool, left *hold) {
	for _, a := range holds {
		for _, b := range holds {
			switch {
			case a == b:
			case rule == Exclusion && a.before(b) && b.before(a):
				j.overlap(key, a, b)
				return
			case rule == Order && b.Token != 0 && a.Token >= b.Token && (a.Token == b.Token || a.earlier(b, exclusive)):
				j.find(rule, key, fmt.Sprintf("%s was granted token %d, and then %s token %d",
					a.Process, a.Token, b.Process, b.Token), a.proofs(b)...)
				return
			}
		}
	}
	j.find(rule, key, fmt.Sprintf("no order of the grants explains that of %s", left.Process), left.call)
}

// earlier is before, unless that may not be relied on.
func (h *hold) earlier(g *hold, exclusive bool) bool {
	if exclusive {
		return h.before(g)
	}
	return h.to < g.from
}

// proofs returns the calls that show when two locks were held.
func (h *hold) proofs(g *hold) []*call {
	calls := []*call{h.call, g.call}
	for _, x := range []*hold{h, g} {
		if x.by != nil {
			calls = append(calls, x.by)
		}
	}
	return calls
}

// overlap finds that two held the lock at the same moment.
func (j *judge) overlap(key string, a, b *hold) {
	from, to := max(a.to, b.to), min(a.end(), b.end())
	text := fmt.Sprintf("%s and %s held it at the same time, for %v at least", a.Process, b.Process, to-from)
	if to <= from { // one has no other proof than its grant
		text = fmt.Sprintf("%s and %s held it at the same time", a.Process, b.Process)
	}
	j.find(Exclusion, key, text, a.proofs(b)...)
}
