// Package kinds tests limits, shared locks, leaders, ticks and AcquireAll on one Redis, at two levels.
//
// The model sends the library's scripts, and those of the first release, in any order, and
// compares each answer with a ledger of grants. The schedules run whole Lockers on virtual time, over
// connections that fail. Both must find the faults that are put into the scripts on purpose.
//
// The flag -schedules sets how many random ones each test plays, and -depth how far all orders are tried.
package kinds
