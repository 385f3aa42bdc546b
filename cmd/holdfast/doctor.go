package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/holdfast-go/holdfast"
)

// diagnoseAnswers is how many slow answers doctor waits for.
const diagnoseAnswers = 2

// doctor is the command of that name.
func doctor(ctx context.Context, i *invocation) error {
	opts := []holdfast.Option{holdfast.WithPrefix(i.prefix)}
	if i.fence {
		opts = append(opts, holdfast.WithFencing())
	}
	return i.eachServer(ctx, func(ctx context.Context, s *server) error {
		limited, cancel := context.WithTimeout(ctx, diagnoseAnswers*i.timeout)
		defer cancel()
		d, err := holdfast.Diagnose(limited, s.client, opts...)
		if err != nil {
			return err
		}
		cause := i.adviseOnSentinel(ctx, s.target, d)
		if err := i.printDiagnosis(d); err != nil {
			return err
		}
		if cause != "" {
			return &exitError{code: exitFailed, err: cause, advised: true}
		}
		if d.Err() != nil {
			return &exitError{code: exitFailed} // it has been told
		}
		return nil
	})
}

// adviseOnSentinel returns the URL to use if t is a Sentinel, and then removes the library's advice for programs from d.
func (i *invocation) adviseOnSentinel(ctx context.Context, t target, d *holdfast.Diagnosis) advice {
	n := slices.IndexFunc(d.Findings, func(f holdfast.Finding) bool { return f.Check == "role" && f.Level == holdfast.DiagnosisBad })
	if n < 0 || t.kind == sentinelSet {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, i.timeout)
	defer cancel()
	cause := t.probeForSentinel(ctx, i.secrets)
	if cause != "" {
		d.Findings[n].Text = "It is a Sentinel, which keeps no keys."
	}
	return cause
}

func (i *invocation) printDiagnosis(d *holdfast.Diagnosis) error {
	if i.json {
		for _, f := range d.Findings {
			f.Server, f.Text = i.secrets.redact(f.Server), i.secrets.redact(f.Text)
			if err := i.printJSON(f); err != nil {
				return err
			}
		}
		return nil
	}
	var rows [][]string
	for _, f := range d.Findings {
		rows = append(rows, []string{f.Level.String(), i.secrets.shown(f.Server), quoteCell(f.Check), i.secrets.shown(f.Text)})
	}
	colours := map[string]string{"ok": green, "warning": yellow, "bad": red}
	for n, line := range align(rows) {
		level := rows[n][0]
		_, err := fmt.Fprintln(i.stdout, i.paint(colours[level], level)+line[len(level):])
		if err != nil {
			return err
		}
	}
	return nil
}
