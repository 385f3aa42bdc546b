// Package gocronlock connects holdfast to the scheduler [github.com/go-co-op/gocron/v2].
//
// With a [Locker] every replica runs a scheduler, and each planned time of a job is run by one of them. A plain lock
// does not achieve that: it is free again when a short job has finished, so a replica that is a moment late repeats the run.
//
// With an [Elector] only the leader's scheduler runs jobs. A run that falls into a change of the leader can be missed
// or repeated.
package gocronlock
