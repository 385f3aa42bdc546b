// Package machines has one test: a plain go-redis client and a Locker go through the same faults side by side, on real
// servers, and the Locker must work as soon as the client does. With -v it prints the table.
package machines
