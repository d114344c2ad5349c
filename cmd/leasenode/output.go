package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// This file has the functions through which commands print. Keys, owners and attributes are chosen by other
// clients, so all output passes through package quote, which escapes control characters and invisible ones.

// recordJSON is a key's latest lease, in the output of -o json.
type recordJSON struct {
	Key              string            `json:"key"`
	Owner            string            `json:"owner"`
	Epoch            uint64            `json:"epoch"`
	Session          lease.SessionID   `json:"session,omitempty"`
	LeaseUntilMS     int64             `json:"lease_until_ms"`
	RemainingMS      int64             `json:"remaining_ms"`
	ForgottenAtEpoch uint64            `json:"forgotten_at_epoch"`
	Evicted          bool              `json:"evicted,omitempty"`
	Attributes       map[string]string `json:"attributes"`
}

func recordOf(r lease.Record, remaining time.Duration) recordJSON {
	attributes := r.Attributes
	if attributes == nil {
		attributes = map[string]string{}
	}
	return recordJSON{
		Key:              r.Key,
		Owner:            r.Owner,
		Epoch:            r.Epoch,
		Session:          r.Session,
		LeaseUntilMS:     r.LeaseUntil.Millis(),
		RemainingMS:      remaining.Milliseconds(),
		ForgottenAtEpoch: r.ForgottenAtEpoch,
		Evicted:          r.Evicted,
		Attributes:       attributes,
	}
}

// writeJSON writes v as one line.
func writeJSON(w io.Writer, v any) error {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	if err == nil {
		_, err = io.WriteString(w, quote.EscapeJSON(text.String()))
	}
	if err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// show prints the result of a command: v with -o json, or else what table writes.
func (a *app) show(v any, table func(w io.Writer)) error { return a.showOn(a.stdout, v, table) }

// showOn is like [app.show], but writes to out.
func (a *app) showOn(out io.Writer, v any, table func(w io.Writer)) error {
	if a.output.value == "json" {
		return writeJSON(out, v)
	}
	var text strings.Builder
	table(&text)
	if _, err := io.WriteString(out, quote.Escape(text.String())); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// notice prints a line to standard error.
func (a *app) notice(format string, args ...any) {
	fmt.Fprint(a.diagnosticOutput(), quote.Escape(fmt.Sprintf(format, args...))+"\n")
}

// diagnosticOutput returns standard error, or its queue after [app.queueDiagnostics].
func (a *app) diagnosticOutput() io.Writer {
	if a.diagnostics != nil {
		return a.diagnostics
	}
	return a.stderr
}

// writeColumns writes rows of cells as aligned columns. It ignores write errors, because w is the buffer of show.
func writeColumns(w io.Writer, rows [][]string) {
	const padding = 2
	table := tabwriter.NewWriter(w, 0, 0, padding, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(table, strings.TrimRight(strings.Join(row, "\t"), "\t"))
	}
	_ = table.Flush()
}

// roundedDuration formats d with a precision that suits its size.
func roundedDuration(d time.Duration) string {
	switch {
	case d >= time.Minute:
		d = d.Round(time.Second)
	case d >= time.Second:
		d = d.Round(100 * time.Millisecond)
	default:
		d = d.Round(time.Millisecond)
	}
	return exactDuration(d)
}

// exactDuration formats d without trailing zero units: 1m instead of 1m0s.
func exactDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// attributesText returns attributes, sorted by name. It quotes names and values that have a
// separator.
func attributesText(attributes map[string]string) string {
	part := func(s, separators string) string {
		if strings.ContainsAny(s, separators) {
			return quote.String(s)
		}
		return quote.Cell(s)
	}
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		pairs = append(pairs, part(name, ",=")+"="+part(attributes[name], ","))
	}
	return strings.Join(pairs, ", ")
}
