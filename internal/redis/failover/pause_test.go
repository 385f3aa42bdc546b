package failover

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/store/clock"
)

func TestWhichFailedDialsBeginAPause(t *testing.T) {
	for _, throughPool := range []bool{false, true} {
		begins := func(unreachableAt, pausedAt clock.Instant) bool {
			return (&pauses{settledUntil: pausedAt}).begin(unreachableAt, present, throughPool)
		}
		assert.True(t, begins(ago(sec), 0), "a dial has just failed")
		assert.True(t, begins(ago(sec), ago(2*sec)), "there is another outage during the pause")
		assert.False(t, begins(0, 0), "a connection was merely closed")
		assert.False(t, begins(ago(5*sec), ago(4*sec)), "that outage has had its pause")
		assert.False(t, begins(ago(15*sec), 0), "it is long ago")
	}
}

func TestPoolBeginsOnePauseUntilADialWorks(t *testing.T) {
	var p pauses
	assert.True(t, p.begin(ago(10*sec), ago(9*sec), true))
	assert.False(t, p.begin(ago(8*sec), ago(7*sec), true), "dials go on failing")
	assert.False(t, p.begin(ago(6*sec), ago(5*sec), true), "dials go on failing")
	assert.False(t, p.begin(0, ago(4*sec), false), "a dial works")
	assert.True(t, p.begin(ago(sec), present, true), "there is another outage")
}
