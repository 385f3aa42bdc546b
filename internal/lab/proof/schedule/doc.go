// Package schedule has tests alone: random schedules of what users do with locks and what
// happens to a server, in memory under virtual time and on redis-server, compared after each step with
// what the library promises.
package schedule
