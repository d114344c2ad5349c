package audit

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// Operation is the line of a granted operation or an expiry.
type Operation struct {
	Index   uint64          `json:"index"`
	Op      string          `json:"op"`
	Key     string          `json:"key"`
	Owner   string          `json:"owner"`
	Epoch   uint64          `json:"epoch"`
	Session lease.SessionID `json:"session,omitempty"`
	By      string          `json:"by,omitempty"`
	AtMS    int64           `json:"at_ms"`
	// LeaseUntilMS is the lease's expiry after the operation. Recovered lines omit it.
	LeaseUntilMS int64  `json:"lease_until_ms,omitempty"`
	WallTime     string `json:"wall_time,omitempty"`
	// Recovered is true if the line was read from the history to fill a gap.
	Recovered bool `json:"recovered,omitempty"`
	// Position is set on the last operation of each log entry.
	Position string `json:"position,omitempty"`
}

// Mark is a line that describes the audit log itself.
type Mark struct {
	Event string `json:"event"`
	// AfterIndex is set for a gap: operations in (AfterIndex, Index] may be missing.
	AfterIndex uint64 `json:"after_index,omitempty"`
	Index      uint64 `json:"index"`
	Position   string `json:"position,omitempty"`
	// Filter is set only on the first line.
	*Filter
}

// Filter selects the operations in an audit log.
type Filter struct {
	// Prefix selects keys by byte prefix; empty selects all.
	Prefix string `json:"prefix"`
	// Renewals includes renewals, which greatly increases the volume.
	Renewals bool `json:"renewals"`
}

// Values of [Mark.Event].
const (
	// EventBegin is the first line of an audit log.
	EventBegin = "begin"
	// EventProgress records that the audit log is up to date as of a position.
	EventProgress = "progress"
	// EventGap records that operations may be missing.
	EventGap = "gap"
)

const wallTimeLayout = "2006-01-02T15:04:05.000Z07:00"

func wallTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(wallTimeLayout)
}

// OpExpire is the [Operation.Op] of an expiry. No earlier line tells when a lease expires, because
// a session extends it without events.
const OpExpire = "expire"

func fromEvent(e lease.Event) Operation {
	r := e.Record
	o := Operation{
		Index: e.Index, Op: e.Kind.String(), Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, Session: r.Session, By: e.By,
		AtMS: e.At.Millis(), LeaseUntilMS: r.LeaseUntil.Millis(), WallTime: wallTime(e.Wall),
	}
	if e.Kind == lease.Expired {
		o.Op = OpExpire
	}
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if lease.EventKindOf(op) == e.Kind {
			o.Op = op.String()
		}
	}
	return o
}

func fromHistory(e lease.HistoryEntry) Operation {
	return Operation{
		Index: e.Index, Op: e.Op.String(), Key: e.Key, Owner: e.Owner, Epoch: e.Epoch, Session: e.Session, By: e.By,
		AtMS: e.At.Millis(), WallTime: wallTime(e.Wall), Recovered: true,
	}
}

// appendLine appends v as a JSON line. It escapes unprintable characters, so that the file is safe
// to display in a terminal.
func appendLine(b []byte, v any) ([]byte, error) {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return nil, err
	}
	return append(b, quote.EscapeJSON(text.String())...), nil
}
