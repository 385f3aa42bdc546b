// Package fleet has tests alone: hundreds of Lockers on a Redis that pays for each new connection, as with TLS. They run on
// virtual time. Flags set the size of the fleets and the price of a connection, and -v prints what each event has cost:
//
//	go test ./fleet -v -pods 2000 -handshake 2ms -timeout 0
package fleet
