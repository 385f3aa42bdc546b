// Package fleet has tests alone: hundreds of Lockers on a Redis that pays for each new connection, as with TLS. They run on
// virtual time. Flags add the slow fleets, and set the size of all and the price of a connection. -v prints what each event
// has cost:
//
//	go test ./fleet -all
//	go test ./fleet -all -v -run Crash/plain -pods 2000 -handshake 3ms
package fleet
