package link

import (
	"cmp"
	"net"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// target is where a command is sent.
type target struct {
	link   *Link
	asking bool // ASKING must come before the command
}

// redirect returns where a command must go next, if err is a MOVED or ASK from the server of from.
func (r *Router) redirect(from *Link, err error) (to target, ok bool) {
	cluster, ok := r.client.UniversalClient.(*redis.ClusterClient)
	if !ok || err == nil {
		return target{}, false
	}
	text, _ := refusal.Text(err)
	words := strings.Fields(text)
	if len(words) != 3 || (words[0] != "MOVED" && words[0] != "ASK") {
		return target{}, false
	}
	colon := strings.LastIndexByte(words[2], ':')
	if colon < 0 {
		return target{}, false
	}
	r.client.Reload()
	// Servers write IPv6 addresses without brackets, and leave out the host if it is their own.
	host, port := strings.Trim(words[2][:colon], "[]"), words[2][colon+1:]
	ownHost, _, _ := net.SplitHostPort(from.client.Options().Addr)
	addr := net.JoinHostPort(cmp.Or(host, ownHost), port)
	link := r.linkAt(cluster, addr, from)
	if link == from && words[0] == "MOVED" { // another server has its name now
		from.Disconnect()
	}
	if link != nil && words[0] == "MOVED" {
		link.detour.Store(nil)
	}
	return target{link: link, asking: words[0] == "ASK"}, link != nil
}

// linkAt returns a Link to the member of a cluster at addr. After Close it may return nil.
//
// go-redis names members by key only, so not one that is importing a slot, or was promoted a moment
// ago. Such a member gets a visitor: a client made as the cluster would make it, with the hooks of like.
func (r *Router) linkAt(cluster *redis.ClusterClient, addr string, like *Link) *Link {
	for _, l := range r.links.Range {
		l := l.(*Link)
		if o := l.client.Options(); (o.Addr == addr || o.NodeAddress == addr) && !l.ClientClosed() {
			return l
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if l, ok := r.visitors[addr]; ok {
		return l
	}
	if r.closed { // nobody would close a visitor
		return nil
	}
	o := inherit(like.client.Options())
	o.Addr, o.NodeAddress, o.Dialer, o.TLSConfig = addr, addr, cluster.Options().Dialer, cluster.Options().TLSConfig
	l := r.newLink(cluster.Options().NewClient(o))
	hooks := like.hooks.List()
	for _, hook := range hooks[min(len(hooks), len(l.hooks.List())):] { // those that OnNewNode has added
		l.client.AddHook(hook)
	}
	if r.visitors == nil {
		r.visitors = make(map[string]*Link)
	}
	r.visitors[addr] = l
	return l
}
