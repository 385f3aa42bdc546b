package zookeeper

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"net/url"
	"path"
	"strconv"
	"strings"
	"unicode"
)

// maxName is how long the name of a node may be that stands for a lock. ZooKeeper knows no
// limit, but what it sends at a time has one (jute.maxbuffer), and a renewal names many nodes.
const maxName = 200

// plain are the bytes that names of nodes keep. The set must stay as it is for ever: two
// clients that write a lock's name in two ways would not keep each other out.
func plain(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.IndexByte("-_:.@+=", c) >= 0
}

// isRoot reports whether locks can have their nodes below root.
func isRoot(root string) bool {
	return strings.HasPrefix(root, "/") && root != "/" && path.Clean(root) == root &&
		!strings.ContainsFunc(root, unicode.IsControl) && !strings.HasPrefix(root+"/", "/zookeeper/")
}

// escape writes s so that it can stand in a path: what is not plain as "%" and two hex
// digits. No two strings come out the same.
func escape(s string) string {
	var b strings.Builder
	for i := range len(s) {
		c := s[i]
		if plain(c) && (c != '.' || i > 0) { // "." and ".." are no names of nodes
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// unescape is the reverse, for people. What was not written by escape comes back as it is.
func unescape(s string) string {
	if text, err := url.PathUnescape(s); err == nil {
		return text
	}
	return s
}

// nodeOf returns the name of the node of a lock. A long one ends with its digest, behind a
// "~", which no other name has. The data of the node is the lock's name as it is.
func nodeOf(key string) string {
	name := escape(key)
	if len(name) <= maxName {
		return name
	}
	sum := sha256.Sum256([]byte(key))
	return name[:maxName-1-2*len(sum)] + "~" + hex.EncodeToString(sum[:])
}

// isDigest reports whether a result of nodeOf ends with a digest.
func isDigest(name string) bool { return strings.Contains(name, "~") }

// ticketOf returns what the name of an owner's node begins with; the ensemble adds its number.
// What stands between the "/" of an owner, such as the holder's name, stands between ",".
func ticketOf(owner string) string {
	var b strings.Builder
	for part := range strings.SplitSeq(owner, "/") {
		b.WriteString(escape(part) + ",")
	}
	return b.String()
}

// ticket is the name of an owner's node, below that of a lock.
type ticket struct {
	name  string
	owner string // as of ticketOf
	n     int64  // its place in the queue

	// A name can recur: an owner whose node was deleted joins again, and may get the same number. With these fields, equal
	// results of [place.queue] stand for the same node. After an overflow that holds too, because n is then the node's cZxid.
	parentCzxid int64 // The numbers restart when the lock's node is created again.
	session     int64 // The zxids restart when the servers lose their data, which no session survives.
}

// readTicket reads the name of a node; false: it is none of ours.
func readTicket(name string) (ticket, bool) {
	i := strings.LastIndexByte(name, ',') + 1
	n, err := strconv.ParseInt(name[i:], 10, 32)
	return ticket{name: name, owner: strings.Replace(name[:i], besideMark, ",", 1), n: n}, i > 0 && err == nil
}

// besideMark stands for the last "," in the name of a reader's or a place's node.
const besideMark = "~,"

// beside reports whether the node may hold the lock without being the first.
func (t ticket) beside() bool { return strings.Contains(t.name, besideMark) }

// ownerOf returns the owner of the node with this path.
func ownerOf(node string) string {
	t, _ := readTicket(path.Base(node))
	return unescape(strings.ReplaceAll(strings.TrimSuffix(t.owner, ","), ",", "/"))
}

// holder returns the holder's name: all but the last part of the owner.
func (t ticket) holder() string {
	parts := strings.Split(strings.TrimSuffix(t.owner, ","), ",")
	return unescape(strings.Join(parts[:max(1, len(parts)-1)], "/"))
}

// overflowed reports whether the number tells nothing of the order. The counter of a lock's node stops at
// 2^31-1 (DataTree.createNode never lowers it): from then on all get that number, or a negative one if
// their requests overlap.
func (t ticket) overflowed() bool { return t.n == math.MaxInt32 || t.n < 0 }
