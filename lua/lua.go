// Package lua holds the Redis scripts of holdfast, one a file, each with its
// contract in a comment at its head. It is for the library's own packages;
// the scripts and their arguments may change in any release.
//
// The folder single has the scripts of one Redis, of which a majority also uses Renew, Extend, Tick and Forget. The folder
// majority has those of one instance of a majority, and include the functions that scripts share.
//
// The scripts allow for these facts, observed mostly on Redis 7.0:
//
//   - EVALSHA on a replica replies NOSCRIPT before it replies READONLY.
//   - At maxmemory taking a lock fails, while releasing and PEXPIRE still work.
//   - WAIT never blocks inside a script, and counts the writes of its own connection only. So WithReplicas takes the
//     lock and waits on one pinned connection.
//   - PUBLISH on a Cluster goes to every node. SPUBLISH must be in the hash slot of the script.
//   - Numbers in Lua are exact to 53 bits, but tostring loses digits: use string.format('%.0f', n). Tokens are read
//     back by GET, as text.
//   - TIME is live inside a script.
//   - While a hash slot is moving, a script with several keys is refused and one with a single key is not.
package lua

import (
	"embed"
	"strconv"
)

//go:embed include majority single
var files embed.FS

// The scripts, each with the files that define its functions before it.
var (
	// Acquire takes a free lock, or tells who holds it.
	Acquire = join("read", "token", "others", "acquire")
	// Release gives a lock up if it is the caller's: it hands it to the next waiter, or deletes it.
	Release = join("read", "free", "steps", "token", "place", "presence", "rush", "queue", "others", "release")
	// Wait takes the lock, or a place in its queue.
	Wait = join("place", "join", "read", "steps", "token", "presence", "rush", "queue", "others", "enqueue", "wait")
	// LastWait is Wait for a waiter that is leaving: it only keeps a lock that has been handed over.
	LastWait = join("place", "read", "steps", "token", "presence", "rush", "queue", "others", "enqueue", "lastwait", "wait")
	// Heartbeat keeps the places of many waiters.
	Heartbeat = join("read", "place", "presence", "heartbeat")
	// Renew raises what is left of many leases, each if it is the caller's.
	Renew = join("read", "others", "renew")
	// Extend sets what is left of one lease, if it is the caller's.
	Extend = join("read", "others", "extend")
	// Queued tells a waiter that polls whether it should queue.
	Queued = join("read", "queued")
	// Detach leaves a lock to whoever attaches to it.
	Detach = join("read", "others", "detach")
	// Attach takes a lock that was left.
	Attach = join("read", "others", "attach")
	// Move changes the value of a lock that is detached or attached.
	Move = join("read", "others", "outlast", "move")
	// Describe tells more of a held lock.
	Describe = join("read", "describe")
	// Note notes that the flow of a held lock waits.
	Note = join("note")
	// Time tells the time of a key's server.
	Time = join("time")

	// Enter takes a shared lock or places of a limit, or a place in the queue for them.
	Enter = join("place", "join", "read", "steps", "token", "presence", "rush", "queue", "others", "enqueue", "group", "admit", "enter")
	// LastEnter is to Enter what LastWait is to Wait.
	LastEnter = join("place", "read", "steps", "token", "presence", "rush", "queue", "others", "enqueue", "group", "admit", "lastenter", "enter")
	// Leave gives that up.
	Leave = join("read", "steps", "token", "place", "presence", "rush", "queue", "others", "group", "admit", "leave")
	// Prolong renews or extends such leases.
	Prolong = join("read", "steps", "place", "others", "group", "prolong")
	// Label tells more of one.
	Label = join("label")

	// All takes several locks, or none.
	All = join("read", "token", "others", "all")
	// FreeAll releases those of several locks that nobody waits for.
	FreeAll = join("read", "freeall")
	// Holder tells who holds a lock, with its token and its description.
	Holder = join("read", "others", "holder")
	// Lead checks a leader's lock and publishes what is left of its lease.
	Lead = join("read", "others", "lead")
	// Tick reads and raises the latest tick of a job.
	Tick = join("read", "place", "others", "tick")
	// Index adds a job to the index of its prefix.
	Index = join("place", "index")
	// Forget deletes the latest tick of a job.
	Forget = join("read", "others", "forget")

	// Primary records which primary a server is, and begins the grace period of a new one.
	Primary = join("place", "server", "fleet", "primary")
	// Count counts a Locker in the record of a primary.
	Count = join("place", "fleet", "count")
	// Stamp counts up a number in the record of a primary.
	Stamp = join("server", "stamp")
	// Restore puts exclusive locks back on a new primary.
	Restore = join("read", "place", "others", "server", "restore")
	// RestoreGroup puts readers and holders of places back there.
	RestoreGroup = join("read", "steps", "place", "others", "server", "group", "restoregroup")
	// Withdraw repeats releases there.
	Withdraw = join("read", "others", "server", "withdraw")
	// Counter raises a fence counter there.
	Counter = join("read", "others", "outlast", "counter")

	// Take takes a lock without a token, on one instance of a majority.
	Take = join("read", "take")
	// Accept takes a lock for a proposed token, on one instance of a majority.
	Accept = join("read", "others", "fence", "accept")
	// Keep gives a held lock back to an instance of a majority.
	Keep = join("read", "fence", "keep")
	// GiveUp gives a lock up on one instance of a majority.
	GiveUp = join("read", "others", "fence", "giveup")
	// RenewSlots renews many places of one limit on an instance of a majority.
	RenewSlots = asStep(Renew) + join("read", "place", "slots", "renewslots")
	// Floor raises the floor under the fence counters of an instance.
	Floor = join("floor")
	// Leader tells who has a lock on an instance, with its announcement.
	Leader = join("read", "others", "leader")
	// Peek reads keys on an instance, for an inspector.
	Peek = join("peek")
	// Fields reads hashes there.
	Fields = join("place", "fields")
	// Notes notes on an instance that the flows of held locks wait.
	Notes = join("place", "notes")
	// About keeps a holder's description on an instance.
	About = join("read", "about")
	// Tell publishes a message on an instance.
	Tell = join("tell")
)

// Announced returns a script of a majority for a lock with an announcement.
func Announced(script string) string { return asStep(script) + join("read", "announced") }

// Slotted returns a script of a majority for one place of a limit.
func Slotted(script string) string {
	return asStep(script) + join("read", "others", "place", "slots", "vacant", "slot")
}

// Stand returns the script of a waiter's round on an instance of a majority. It must only be loaded on an instance that has
// been up for vetted ms.
func Stand(vetted int64) string { return vettedFor(vetted) + join("read", "fence", "line", "stand") }

// Pass returns GiveUp for a lock that may have a queue, to whose first waiter it gives the instance's vote. It must be
// loaded as Stand is, unless vetted is -1: then it gives no vote.
func Pass(vetted int64) string {
	return vettedFor(vetted) + asStep(GiveUp) + join("unqueued", "read", "fence", "line", "pass")
}

func vettedFor(ms int64) string { return "local VETTED = " + strconv.FormatInt(ms, 10) + "\n" }

func asStep(script string) string { return "local function step(KEYS, ARGV)\n" + script + "end\n" }

func join(names ...string) (script string) {
	for _, name := range names {
		script += read(name)
	}
	return script
}

// read returns the text of the file with this name, which only one folder has.
func read(name string) string {
	for _, folder := range []string{"include", "single", "majority"} {
		text, err := files.ReadFile(folder + "/" + name + ".lua")
		if err == nil {
			return string(text)
		}
	}
	panic("lua: no file for " + name) // a name above is misspelt
}
