// Package clients tests Lockers on rueidis, valkey-go and redigo against real servers: with each other and with
// go-redis, in failovers, and when replies are lost.
package clients
