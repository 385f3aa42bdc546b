package filefence

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

// unchanged is the owner or group that [os.File.Chown] leaves as it is.
const unchanged = -1

// ownedFile is the part of [os.File] that chown needs.
type ownedFile interface {
	Stat() (os.FileInfo, error)
	Chown(uid, gid int) error
}

// chown sets the owner and the group of f, both or neither, and ignores errors. It makes no call that would change nothing
// or be refused, because a filter such as systemd's SystemCallFilter=~@privileged kills the process for the attempt.
func chown(f ownedFile, uid, gid int) {
	info, err := f.Stat()
	if err != nil {
		return
	}
	oldUID, oldGID := ownerOf(info)
	newOwner := uid != unchanged && uid != oldUID
	newGroup := gid != unchanged && gid != oldGID
	if !newOwner && !newGroup {
		return
	}
	permitted := (!newOwner && isMemberOf(gid)) || mayGiveFilesAway()
	if permitted {
		_ = f.Chown(uid, gid)
	}
}

// isMemberOf reports whether this process belongs to a group.
func isMemberOf(gid int) bool {
	groups, _ := os.Getgroups()
	return gid == os.Getegid() || slices.Contains(groups, gid)
}

// mayGiveFilesAway reports whether this process has the capability CAP_CHOWN or, if the system does not tell, is root.
func mayGiveFilesAway() bool {
	const capChown = 1 << 0
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "\nCapEff:")
	var capabilities uint64
	if _, err := fmt.Sscanf(rest, "%x", &capabilities); err != nil {
		return os.Geteuid() == 0
	}
	return capabilities&capChown != 0
}
