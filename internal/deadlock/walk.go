package deadlock

import (
	"cmp"
	"context"
	"maps"
	"slices"
)

// node is a lock as one walk has seen it.
type node struct {
	holders []string
	limited bool     // they hold places of a limit
	mine    []string // those of them that are this flow
	waits   []Record // of the others
}

// finding is a deadlock as one walk has seen it.
type finding struct {
	closing Lock     // of this flow
	path    []Record // from the lock that it waits for to closing
	proof   []Record // all waits that it rests on
	rivals  []Record // the waits of which one must yield, besides this flow's
}

// walk reads the waits that this one depends on, and returns the deadlock that it is part of, or nil.
func (p *Prober) walk(ctx context.Context) (*finding, error) {
	nodes := make(map[string]*node)
	for todo := []string{p.wait.Key}; len(todo) > 0 && len(nodes) < maxEdges; todo = todo[1:] {
		key := todo[0]
		if nodes[key] != nil {
			continue
		}
		state, waits, err := p.graph.Look(ctx, key)
		if err != nil {
			return nil, err
		}
		n := &node{holders: state.Owners, limited: state.Limited}
		for _, k := range p.wait.Held {
			if k.Key == key && k.Context.Err() == nil && slices.Contains(n.holders, k.Owner) {
				n.mine = append(n.mine, k.Owner)
			}
		}
		slices.SortFunc(waits, func(a, b Record) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Owner, b.Owner)) })
		for _, r := range waits {
			if r.Key == key && slices.Contains(n.holders, r.Owner) && !slices.Contains(n.mine, r.Owner) { // else of a former holder
				n.waits, todo = append(n.waits, r), append(todo, r.For)
			}
		}
		nodes[key] = n
	}
	return p.find(nodes), nil
}

// find looks for a deadlock in what a walk has read.
func (p *Prober) find(nodes map[string]*node) *finding {
	for again := true; again; { // take away the waits that can end, until only those are left that cannot
		again = false
		for _, n := range nodes {
			stuck := slices.DeleteFunc(slices.Clone(n.waits), func(r Record) bool { return !nodes[r.For].blocks(r.ForPlace) })
			n.waits, again = stuck, again || len(stuck) < len(n.waits)
		}
	}
	if !nodes[p.wait.Key].blocks(p.wait.ForPlace) {
		return nil
	}
	path, owner := pathHome(nodes, p.wait.Key, map[string]bool{})
	i := slices.IndexFunc(p.wait.Held, func(k Lock) bool { return k.Owner == owner })
	if i < 0 {
		return nil // it is stuck behind a deadlock of others
	}
	f := &finding{closing: p.wait.Held[i], path: path, proof: path, rivals: path}
	if p.wait.ForPlace || slices.ContainsFunc(path, func(r Record) bool { return r.ForPlace }) { // then a cycle is not enough
		f.proof, f.rivals = nil, nil
		for _, key := range slices.Sorted(maps.Keys(nodes)) {
			for _, r := range nodes[key].waits {
				f.proof = append(f.proof, r)
				if _, owner := pathHome(nodes, r.For, map[string]bool{}); owner != "" {
					f.rivals = append(f.rivals, r)
				}
			}
		}
	}
	return f
}

// blocks reports whether a wait for this lock cannot end while the waits of its holders, and this
// flow's, do not. A place can come from any holder; all other waits need every holder gone.
func (n *node) blocks(forPlace bool) bool {
	if n == nil || len(n.mine)+len(n.waits) == 0 {
		return false
	}
	if !forPlace || !n.limited {
		return true
	}
	return len(n.mine)+len(n.waits) >= len(n.holders) && !slices.ContainsFunc(n.holders, func(owner string) bool {
		return !slices.Contains(n.mine, owner) && !slices.ContainsFunc(n.waits, func(r Record) bool { return r.Owner == owner })
	})
}

// pathHome returns waits that lead from key to a lock of this flow, and its owner; "" if none do.
func pathHome(nodes map[string]*node, key string, seen map[string]bool) (path []Record, owner string) {
	if n := nodes[key]; len(n.mine) > 0 {
		return nil, n.mine[0]
	}
	seen[key] = true
	for _, r := range nodes[key].waits {
		if !seen[r.For] {
			if path, owner = pathHome(nodes, r.For, seen); owner != "" {
				return append([]Record{r}, path...), owner
			}
		}
	}
	return nil, ""
}

// same reports whether two walks have found the same deadlock.
func same(a, b *finding) bool {
	return a != nil && b != nil && a.closing.Owner == b.closing.Owner &&
		slices.EqualFunc(a.proof, b.proof, func(a, b Record) bool { return a.ID == b.ID && a.Owner == b.Owner && a.Key == b.Key })
}
