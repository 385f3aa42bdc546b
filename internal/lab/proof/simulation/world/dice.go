package world

import (
	"math/rand/v2"
	"time"
)

// Dice is one stream of random choices. Each actor has its own, so that a change in one leaves the others' choices alone.
type Dice struct{ *rand.Rand }

// Fork returns another stream.
func (d Dice) Fork() Dice { return Dice{rand.New(rand.NewPCG(d.Uint64(), d.Uint64()))} }

// OneIn returns true once in n calls, on average.
func (d Dice) OneIn(n int) bool { return d.IntN(n) == 0 }

// Between returns a duration from least to most.
func (d Dice) Between(least, most time.Duration) time.Duration {
	return least + time.Duration(d.Int64N(int64(most-least)+1))
}

// UpTo returns a duration up to one of some limits.
func (d Dice) UpTo(limits ...time.Duration) time.Duration { return d.Between(0, Pick(d, limits...)) }

// Pick returns one of its arguments.
func Pick[T any](d Dice, from ...T) T { return from[d.IntN(len(from))] }
