// Package released has the Redis scripts of earlier releases, as they sent them. Processes of all releases may
// share keys, so the proofs run these beside today's. They are never edited.
package released

import _ "embed" // for the scripts

// The scripts of the first release, commit 723e6a7.
var (
	//go:embed first/acquire.lua
	FirstAcquire string
	//go:embed first/wait.lua
	FirstWait string
	//go:embed first/release.lua
	FirstRelease string
)

// The scripts of the second release, commit 947a724.
var (
	//go:embed second/wait.lua
	SecondWait string
	//go:embed second/release.lua
	SecondRelease string
)
