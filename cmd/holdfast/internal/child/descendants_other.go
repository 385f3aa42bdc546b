//go:build unix && !linux

package child

import "syscall"

// dieWithParent does nothing: this system cannot do it.
func dieWithParent(*syscall.SysProcAttr) {}

func becomeSubreaper() {}

func (g *group) recordStart() {}

func (g *group) descendants(bool) []int { return g.unlistedDescendants() }

// isRunning returns false: there is no table of processes that would tell.
func isRunning(int) bool { return false }

func (g *group) recordSessions() {}

func (g *group) workers() []int { return g.unlistedWorkers() }

func (g *group) terminateOrphans() bool { return g.terminateUnlistedOrphans() }
