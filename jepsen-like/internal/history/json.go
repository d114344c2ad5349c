package history

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file converts the types of package lease to and from their form in a history file. They have no JSON
// tags, so each has a counterpart here, its "shape". Times and durations are nanoseconds.

type recordJSON struct {
	Key              string            `json:"key"`
	Owner            string            `json:"owner,omitempty"`
	Epoch            uint64            `json:"epoch"`
	LeaseUntil       lease.Instant     `json:"lease_until"`
	Session          lease.SessionID   `json:"session,omitempty"`
	ForgottenAtEpoch uint64            `json:"forgotten_at_epoch,omitempty"`
	Evicted          bool              `json:"evicted,omitempty"`
	Attributes       map[string]string `json:"attributes,omitempty"`
}

type entryJSON struct {
	Index   uint64          `json:"index"`
	Op      string          `json:"op"`
	Key     string          `json:"key"`
	Owner   string          `json:"owner"`
	Epoch   uint64          `json:"epoch"`
	Session lease.SessionID `json:"session,omitempty"`
	By      string          `json:"by,omitempty"`
	At      lease.Instant   `json:"at"`
	Wall    time.Time       `json:"wall,omitzero"`
}

// plainOp is an Op without its methods, so that encoding it does not call MarshalJSON again.
type plainOp Op

// opJSON is the shape of an [Op]. Its Record field hides that of the embedded plainOp.
type opJSON struct {
	plainOp
	Record *recordJSON `json:"record,omitempty"`
}

// MarshalJSON writes op with snake_case names; an absent record is left out.
func (op Op) MarshalJSON() ([]byte, error) {
	shape := opJSON{plainOp: plainOp(op)}
	if op.Record.Key != "" || op.Record.Epoch != 0 {
		record := recordJSON(op.Record)
		shape.Record = &record
	}
	return json.Marshal(shape)
}

// UnmarshalJSON is the inverse of [Op.MarshalJSON].
func (op *Op) UnmarshalJSON(data []byte) error {
	var shape opJSON
	if err := json.Unmarshal(data, &shape); err != nil {
		return err
	}
	*op = Op(shape.plainOp)
	// The checkers would silently ignore unknown values.
	if !slices.Contains(Outcomes(), op.Outcome) {
		return fmt.Errorf("operation %d: unknown outcome %q", op.ID, op.Outcome)
	}
	if !slices.Contains(Kinds(), op.Kind) {
		return fmt.Errorf("operation %d: unknown kind %q", op.ID, op.Kind)
	}
	if shape.Record != nil {
		op.Record = lease.Record(*shape.Record)
	}
	return nil
}

func entriesToJSON(entries []lease.HistoryEntry) []entryJSON {
	shapes := make([]entryJSON, len(entries))
	for i, e := range entries {
		shapes[i] = entryJSON{
			Index:   e.Index,
			Op:      e.Op.String(),
			Key:     e.Key,
			Owner:   e.Owner,
			Epoch:   e.Epoch,
			Session: e.Session,
			By:      e.By,
			At:      e.At,
			Wall:    e.Wall,
		}
	}
	return shapes
}

func entriesFromJSON(shapes []entryJSON) ([]lease.HistoryEntry, error) {
	entries := make([]lease.HistoryEntry, len(shapes))
	for i, s := range shapes {
		op, known := opOf(s.Op)
		if !known {
			return nil, fmt.Errorf("stored history entry %d: unknown op %q", i, s.Op)
		}
		entries[i] = lease.HistoryEntry{
			Index:   s.Index,
			Op:      op,
			Key:     s.Key,
			Owner:   s.Owner,
			Epoch:   s.Epoch,
			Session: s.Session,
			By:      s.By,
			At:      s.At,
			Wall:    s.Wall,
		}
	}
	return entries, nil
}

// opOf is the inverse of [lease.Op.String].
func opOf(word string) (lease.Op, bool) {
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if op.String() == word {
			return op, true
		}
	}
	return 0, false
}

func recordsToJSON(records []lease.Record) []recordJSON {
	shapes := make([]recordJSON, len(records))
	for i, r := range records {
		shapes[i] = recordJSON(r)
	}
	return shapes
}

func recordsFromJSON(shapes []recordJSON) []lease.Record {
	records := make([]lease.Record, len(shapes))
	for i, s := range shapes {
		records[i] = lease.Record(s)
	}
	return records
}
