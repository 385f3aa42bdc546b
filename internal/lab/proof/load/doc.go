// Package load has tests alone: more goroutines, locks, cycles and time than a service should see, and less of
// what it needs. The sizes are such that it takes seconds; before a release:
//
//	go test ./load -large
//	go test ./load -run Soak -soak 30m -timeout 0 -v
package load
