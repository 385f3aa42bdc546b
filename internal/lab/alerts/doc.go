// Package alerts tests contrib/otelholdfast with Prometheus. It is here so that users of that module do not depend on
// Prometheus's client.
package alerts
