package keyspace

import (
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
)

// Record returns the key in which a server records which primary it is, for the locks with a prefix.
func Record(prefix string) string { return prefix + "holdfast:primary" }

// Verdict returns the key in which the Lockers with a prefix tell each other whether the primary's Sentinels reach it.
func Verdict(prefix string) string { return Record(prefix) + ":sentinels" }

// RecordOnNode is Record for the member of a Cluster that has given this reply to CLUSTER NODES. The key is in its lowest
// hash slot that is not moving, so all processes choose the same. It returns "" if the member can have no such key.
func RecordOnNode(prefix, nodes string) string { return recordIn(prefix, ownSlots(nodes)) }

// SecondRecordOnNode returns what RecordOnNode would if the lowest slot were moving. A replica is not told of such a move.
func SecondRecordOnNode(prefix, nodes string) string {
	owned := ownSlots(nodes)
	owned[max(slices.Index(owned[:], true), 0)] = false
	return recordIn(prefix, owned)
}

func recordIn(prefix string, owned *[Slots]bool) string {
	if key := Record(prefix); Tag(key) != key { // all locks are in the slot of the prefix
		if owned[Slot(key)] {
			return key
		}
		return ""
	}
	if slot := slices.Index(owned[:], true); slot >= 0 {
		return RecordInSlot(prefix, slot)
	}
	return ""
}

// RecordInSlot returns a key for the record that is in a hash slot, or "" if braces in the prefix prevent that.
func RecordInSlot(prefix string, slot int) string {
	if key := Record(prefix) + ":{" + TagFor(slot) + "}"; Slot(key) == slot {
		return key
	}
	return ""
}

// NodeID returns the ID of the member that has given this reply to CLUSTER NODES, or "".
func NodeID(nodes string) string {
	if fields := ownLine(nodes); len(fields) > 0 {
		return fields[0]
	}
	return ""
}

// MigratingSlots returns the hash slots that the member with this reply to CLUSTER NODES is moving to other members.
// It leaves out those in which no lock with the prefix can be.
func MigratingSlots(prefix, nodes string) (slots []int) {
	key := Record(prefix)
	prefixHasTag := Tag(key) != key
	for _, field := range ownLine(nodes) {
		number, _, isMigrating := strings.Cut(field, "->-") // The field looks like "[7->-ID]".
		slot, err := strconv.Atoi(strings.TrimPrefix(number, "["))
		if isMigrating && err == nil && (!prefixHasTag || slot == Slot(key)) {
			slots = append(slots, slot)
		}
	}
	return slots
}

// ownLine returns the fields of the line "myself" of CLUSTER NODES.
func ownLine(nodes string) []string {
	const flagsField = 2
	for line := range strings.Lines(nodes) {
		if fields := strings.Fields(line); len(fields) > flagsField && strings.Contains(fields[flagsField], "myself") {
			return fields
		}
	}
	return nil
}

// ownSlots returns which slots that line names, without those that are being migrated.
func ownSlots(nodes string) *[Slots]bool {
	const firstSlotField = 8
	owned, fields := new([Slots]bool), ownLine(nodes)
	for _, field := range fields[min(firstSlotField, len(fields)):] { // "7", "9-12", and last "[7->-ID]"
		field, moving := strings.CutPrefix(field, "[")
		from, to, _ := strings.Cut(field, "-")
		first, err := strconv.Atoi(from)
		last, _ := strconv.Atoi(to)
		for slot := max(first, 0); err == nil && slot <= min(max(first, last), Slots-1); slot++ {
			owned[slot] = !moving
		}
	}
	return owned
}

// tags caches the results of TagFor, whose search takes milliseconds.
var tags [Slots]atomic.Int32

// TagFor returns the smallest number whose digits hash to slot. Each slot has one below 110,000.
func TagFor(slot int) string {
	for n := int(tags[slot].Load()); ; n++ {
		if tag := strconv.Itoa(n); Slot(tag) == slot {
			tags[slot].Store(int32(n))
			return tag
		}
	}
}
