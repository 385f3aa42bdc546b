//go:build !unix || aix

package link

// quiet cannot check a socket on this system. Neither does go-redis.
func (*socket) quiet() bool { return true }
