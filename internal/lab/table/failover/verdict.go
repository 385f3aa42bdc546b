package main

// verdict is what became of a lock. A greater one is worse.
type verdict int

const (
	kept      verdict = iota
	toldFirst         // it was lost, and its holder was told before another got it
	toldLater         // it had two holders, until one of them was told
	notTold           // it had two holders or was gone, and nobody was told
)

func (v verdict) String() string {
	return [...]string{"kept", "told first", "told later", "not told"}[v]
}

// history is what was seen of one lock.
type history struct {
	overlap    bool // a rival was granted it while its holder trusted it
	holderTold bool
	rivalTold  bool
	onPrimary  bool // the final primary has the holder's value
}

func (h history) verdict() verdict {
	switch {
	case h.overlap && (h.holderTold || (h.rivalTold && h.onPrimary)):
		return toldLater
	case h.holderTold:
		return toldFirst
	case h.onPrimary && !h.overlap:
		return kept
	}
	return notTold
}

// cell is the result of one client in one scene.
type cell struct {
	locks [notTold + 1]int // how many have each verdict
	loss  error            // what a holder was told, if any was
	stuck bool             // a process has not reached the final primary, so the verdict may be too good
}

// verdict returns that of the worst lock.
func (c cell) verdict() verdict {
	v := notTold
	for v > kept && c.locks[v] == 0 {
		v--
	}
	return v
}
