package main

import (
	"flag"
	"math/rand/v2"
	"testing"

	"github.com/redis/go-redis/v9/logging"
	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

var seed = flag.Uint64("seed", 1, "picks the scenes of TestSample")

// A busy machine can turn a kept lock into a lost one, but it cannot keep a holder from being told.
func TestSample(t *testing.T) {
	redistest.Long(t)
	redistest.Need(t)
	logging.Disable()
	scenes := allScenes()
	rand.New(rand.NewPCG(*seed, 0)).Shuffle(len(scenes), func(i, j int) { scenes[i], scenes[j] = scenes[j], scenes[i] })
	sample := append(scenes[:3], control)
	for _, r := range playAll(t.Context(), sample, allClients(), len(sample)) {
		t.Log(r.details())
		assert.NoError(t, r.check())
		assert.NotEmpty(t, r.cells, r.scene)
	}
}

func TestVerdicts(t *testing.T) {
	for name, test := range map[string]struct {
		seen history
		want verdict
	}{
		"restored":                      {history{onPrimary: true}, kept},
		"lost in time":                  {history{holderTold: true}, toldFirst},
		"lost too late":                 {history{overlap: true, holderTold: true}, toldLater},
		"a rival on the old primary":    {history{overlap: true, rivalTold: true, onPrimary: true}, toldLater},
		"put back after a rival's hold": {history{overlap: true, onPrimary: true}, notTold},
		"gone, and only the rival told": {history{overlap: true, rivalTold: true}, notTold},
		"gone":                          {history{}, notTold},
	} {
		assert.Equal(t, test.want, test.seen.verdict(), name)
	}
}

func TestOneBadLockFailsItsRow(t *testing.T) {
	bad := map[string]cell{"client": {locks: [...]int{kept: 9, notTold: 1}}}
	good := map[string]cell{"client": {locks: [notTold + 1]int{kept: 10}}}
	assert.ErrorContains(t, row{scene: allScenes()[0], cells: bad}.check(), "client: not told")
	assert.ErrorContains(t, row{scene: control, cells: good}.check(), "client: kept")
	assert.NoError(t, row{scene: allScenes()[0], cells: good}.check())
}
