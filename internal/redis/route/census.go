package route

import (
	"fmt"
	"sync"
)

// manyLockers is how many Lockers on one client are worth a warning. Each has connections of its own, which no setting of
// the client's pool limits.
const manyLockers = 20

// census counts, for each client, the Routers that have connections. A Locker knows nothing else of the others, so this
// is the package's only shared state. A client is forgotten with its last connection.
var census = struct {
	sync.Mutex
	clients map[any]*clientUse // by Adapter.Identity
}{clients: make(map[any]*clientUse)}

type clientUse struct {
	routers int
	warned  bool
}

// connOpened counts a new connection, and warns once for each client if many Routers have some.
func (r *Router) connOpened() {
	if r.countConn(1) && r.owner.Warn != nil {
		r.owner.Warn(fmt.Sprintf("%d Lockers use one client, and each opens its own connections, so the server may reach "+
			"maxclients: share one Locker, and pass WithPrefix to each call", manyLockers))
	}
}

// countConn adds 1 or -1 to the Router's connections, and reports whether a warning is due.
func (r *Router) countConn(delta int) (warn bool) {
	census.Lock()
	defer census.Unlock()
	before, client := r.conns, r.adapter.Identity
	r.conns += delta
	if client == nil || (before > 0 && r.conns > 0) {
		return false
	}
	use := census.clients[client]
	if use == nil {
		use = new(clientUse)
		census.clients[client] = use
	}
	use.routers += delta
	if use.routers == 0 {
		delete(census.clients, client)
	}
	warn = use.routers >= manyLockers && !use.warned
	use.warned = use.warned || warn
	return warn
}
