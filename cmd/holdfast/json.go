package main

import (
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// printJSON writes a value as a line.
func (i *invocation) printJSON(v any) error {
	text, err := display.JSON(v)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(i.stdout, display.EscapeJSON(text))
	return err
}

// lockJSON is a lock in JSON: a line of ls, and what inspect and watch begin with.
type lockJSON struct {
	Server string `json:"server"`
	Key    string `json:"key"`
	Held   bool   `json:"held"`
	Holder string `json:"holder,omitempty"`
	Owner  string `json:"owner,omitempty"`
	TTL    *int64 `json:"ttl_ms,omitempty"` // none: no expiry, or free
	Kept   bool   `json:"kept,omitempty"`
	Rush   bool   `json:"rush,omitempty"`
	exactJSON
	kindJSON
	Holders []holderJSON `json:"holders,omitempty"` // of a lock that is not exclusive
}

// kindJSON is a holdfast.Kind. An exclusive lock has none of its fields.
type kindJSON struct {
	Shared bool `json:"shared,omitempty"`
	Limit  int  `json:"limit,omitempty"`
	Places int  `json:"places,omitempty"`
}

func newKindJSON(k holdfast.Kind) kindJSON { return kindJSON{k.Shared, k.Limit, k.Places} }

type holderJSON struct {
	Holder string `json:"holder"`
	Owner  string `json:"owner"`
	TTL    *int64 `json:"ttl_ms,omitempty"`
	Limit  int    `json:"limit,omitempty"`
	Slots  []int  `json:"slots,omitempty"`
	Kept   bool   `json:"kept,omitempty"`
	detailsJSON
	exactJSON
}

// detailsJSON is what only some holders have.
type detailsJSON struct {
	Token  int64             `json:"token,omitempty"`
	Since  time.Time         `json:"since,omitzero"`
	Host   string            `json:"host,omitempty"`
	PID    int               `json:"pid,omitempty"`
	Labels map[string]string `json:"labels,omitempty"`
}

func newLockJSON(server string, info holdfast.LockInfo) lockJSON {
	lock := lockJSON{
		Server: server, Key: info.Key, Held: !info.Free(), Holder: info.Holder, Owner: info.Owner, TTL: millis(info.TTL), Kept: isOnlyKept(info),
		Rush: info.Rush, exactJSON: newExactJSON(info.Key, info.Owner), kindJSON: newKindJSON(kindOf(info)),
	}
	for _, h := range info.Holders {
		if !h.Exclusive() {
			told := detailsJSON{int64(h.Token), h.Since, h.Host, h.PID, h.Labels}
			lock.Holders = append(lock.Holders, holderJSON{h.Holder, h.Owner, millis(h.TTL), h.Limit, h.Slots, h.Kept, told, newExactJSON("", h.Owner)})
		}
	}
	return lock
}

// exactJSON has the key and the owner value of a lock where they are not UTF-8. A string in JSON cannot
// hold them, and break wants them as they are.
type exactJSON struct {
	Key   []byte `json:"key_base64,omitempty"`
	Owner []byte `json:"owner_base64,omitempty"`
}

func newExactJSON(key, owner string) (e exactJSON) {
	if !utf8.ValidString(key) {
		e.Key = []byte(key)
	}
	if !utf8.ValidString(owner) {
		e.Owner = []byte(owner)
	}
	return e
}

// millis is a duration in JSON; nil: there is none.
func millis(d time.Duration) *int64 {
	if d < 0 {
		return nil
	}
	n := d.Milliseconds()
	return &n
}
