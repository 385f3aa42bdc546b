package faultproxy

import (
	"slices"
	"strings"
)

// Cmd is one command as a client sent it.
type Cmd struct {
	Args []string // its words, the name first
}

// Name returns the name of the command in upper case.
func (c Cmd) Name() string { return strings.ToUpper(c.Args[0]) }

func (p *Proxy) record(args []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = append(p.log, Cmd{slices.Clone(args)}) // matchers get args too
}

// Commands returns a copy of all commands read since the last ResetLog, in the order they
// were read, also those that a fault kept from the server.
func (p *Proxy) Commands() (all []Cmd) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.log {
		all = append(all, Cmd{slices.Clone(c.Args)})
	}
	return all
}

// Count returns how many of these commands have the name, as in [Command].
func (p *Proxy) Count(name string) int { return p.CountMatch(Command(name)) }

// CountMatch returns how many of these commands match. match may use the proxy.
func (p *Proxy) CountMatch(match func(cmd []string) bool) int {
	return len(slices.DeleteFunc(p.Commands(), func(c Cmd) bool { return !match(c.Args) }))
}

// ResetLog forgets the commands seen so far. The log grows until it is called.
func (p *Proxy) ResetLog() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = nil
}
