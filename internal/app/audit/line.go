package audit

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// Operation is the line of a granted operation.
type Operation struct {
	Index uint64 `json:"index"`
	Op    string `json:"op"`
	Key   string `json:"key"`
	Owner string `json:"owner"`
	Epoch uint64 `json:"epoch"`
	By    string `json:"by,omitempty"`
	AtMS  int64  `json:"at_ms"`
	// LeaseUntilMS is the end of the lease after the operation. What was recovered has none.
	LeaseUntilMS int64  `json:"lease_until_ms,omitempty"`
	WallTime     string `json:"wall_time,omitempty"`
	// Recovered says that the line is from the history, after a gap.
	Recovered bool `json:"recovered,omitempty"`
	// Position is that of the log entry, at its last operation.
	Position string `json:"position,omitempty"`
}

// Mark is a line about the trail itself.
type Mark struct {
	Event string `json:"event"`
	// AfterIndex is of a gap: operations after it, up to Index, may be missing.
	AfterIndex uint64 `json:"after_index,omitempty"`
	Index      uint64 `json:"index"`
	Position   string `json:"position,omitempty"`
	// Selection is that of a trail, in its first line.
	*Filter
}

// Filter says which operations are in a trail.
type Filter struct {
	// Prefix selects keys by their bytes; empty for all.
	Prefix string `json:"prefix"`
	// Renewals includes renewals. There are many.
	Renewals bool `json:"renewals"`
}

// The events of marks.
const (
	// EventBegin is the first line of a trail.
	EventBegin = "begin"
	// EventProgress records that the audit log is up to date as of a position.
	EventProgress = "progress"
	// EventGap says that operations may be missing.
	EventGap = "gap"
)

const wallTimeLayout = "2006-01-02T15:04:05.000Z07:00"

func wallTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(wallTimeLayout)
}

// fromEvent returns the operation that e tells of; ok is false for the end of a lease, which is none.
func fromEvent(e lease.Event) (o Operation, ok bool) {
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if lease.EventKindOf(op) == e.Kind {
			r := e.Record
			return Operation{
				Index: e.Index, Op: op.String(), Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, By: e.By,
				AtMS: e.At.Millis(), LeaseUntilMS: r.LeaseUntil.Millis(), WallTime: wallTime(e.Wall),
			}, true
		}
	}
	return Operation{}, false
}

func fromHistory(e lease.HistoryEntry) Operation {
	return Operation{
		Index: e.Index, Op: e.Op.String(), Key: e.Key, Owner: e.Owner, Epoch: e.Epoch, By: e.By,
		AtMS: e.At.Millis(), WallTime: wallTime(e.Wall), Recovered: true,
	}
}

// appendLine appends v as a line. Characters that do not print are escaped, so that a terminal can
// show the file.
func appendLine(b []byte, v any) ([]byte, error) {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return nil, err
	}
	return append(b, quote.EscapeJSON(text.String())...), nil
}
