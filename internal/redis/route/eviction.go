package route

// SetMayEvict implements [wire.Link].
func (n *node) SetMayEvict(mayEvict bool) {
	n.mayEvict.Store(mayEvict)
	if mayEvict {
		n.router.sawEvicting.Store(true)
	}
}

// MayEvict reports whether the primary of key is known to evict keys when it is full. It does not wait for the network, but
// may call the user's hash function of a Ring. If it cannot find the primary, it answers for the worst of the servers.
func (r *Router) MayEvict(key string) bool {
	if !r.sawEvicting.Load() {
		return false
	}
	if r.only != nil {
		return r.only.mayEvict.Load()
	}
	n, err := r.knownNodeFor(key)
	return err != nil || n.mayEvict.Load()
}
