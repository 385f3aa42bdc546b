//go:build unix

package child

import (
	"errors"
	"slices"
	"syscall"
)

// This file finds the command's processes where no table lists them: on systems other than Linux, and on Linux without
// a usable /proc. It can reach only the command's process group, which it treats as one process with a negative ID.

// unlistedDescendants returns the negative ID by which kill addresses the command's process group. If the command is in our own
// group, which others share, it returns the command alone.
func (g *group) unlistedDescendants() []int {
	switch pid := g.cmd.Process.Pid; {
	case pid <= 0:
		// The guard was never told the command's ID, and kill(0) would signal the guard's own group.
		return nil
	case pid != g.id:
		return []int{pid}
	}
	return []int{-g.id}
}

// unlistedWorkers returns the same as unlistedDescendants, while that has members of any user.
func (g *group) unlistedWorkers() []int {
	return slices.DeleteFunc(g.unlistedDescendants(), func(pid int) bool { return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) })
}

// terminatedAsWhole reports whether the command's process group was sent SIGTERM while its members were unknown.
func (g *group) terminatedAsWhole() bool { return g.terminated[-g.id] }

// forgetTerminationAsWhole lets terminateUnlistedOrphans signal the command's process group once more.
func (g *group) forgetTerminationAsWhole() { delete(g.terminated, -g.id) }

// terminateUnlistedOrphans sends SIGTERM to the process group of the command, once. It reports whether this call has sent it.
func (g *group) terminateUnlistedOrphans() bool {
	if g.terminatedAsWhole() {
		return false
	}
	g.deliver(g.unlistedWorkers(), syscall.SIGTERM)
	return true
}
