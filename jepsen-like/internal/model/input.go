package model

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// input is one operation as the model sees it. All times are whole milliseconds.
type input struct {
	op history.Op
	// id is the request ID, or a placeholder if the client generated it.
	id string
	// ownID is set if id is a placeholder.
	ownID bool

	ttl       int64
	now       int64
	until     int64
	remaining int64

	// rank is, for a mutation with a known time, the number of such mutations with an earlier time.
	rank int
	part part
	// skip selects the starting epoch of an indeterminate grant; see [evidence.beginning].
	skip int
}

// part is an operation's role in the search.
type part uint8

const (
	completed    part = iota // has a result or rejection that must be valid
	possible                 // takes effect at most once
	endOfHistory             // follows all responses; indeterminate operations after it have no effect
)

func inputOf(op history.Op) *input {
	in := &input{
		op: op, id: op.RequestID,
		ttl: op.TTL.Milliseconds(), now: op.Now.Millis(), until: op.Record.LeaseUntil.Millis(),
		remaining: millisUp(op.Remaining),
	}
	if op.Outcome == history.OK && op.Kind != history.Get {
		in.remaining = op.Remaining.Milliseconds() // rounded down for a holder
	}
	if op.Kind == history.Acquire && op.RequestID == "" && op.Attempts != 1 {
		in.id = fmt.Sprintf("\x00own of %d", op.ID)
		in.ownID = true
	}
	return in
}

func millisUp(d time.Duration) int64 {
	return int64((d + time.Millisecond - 1) / time.Millisecond)
}

// checked reports whether the model checks op's response.
func checked(op history.Op) bool {
	switch op.Outcome {
	case history.OK, history.Held, history.Lost:
		return op.Kind != history.GetStale
	default:
		return false
	}
}

// mayHaveActed returns the maximum number of op's unacknowledged effects, or -1 if unlimited.
func mayHaveActed(op history.Op) int {
	switch {
	case op.Kind == history.Get || op.Kind == history.GetStale:
		return 0
	case op.Outcome == history.Unavailable || op.Outcome == history.Invalid || op.Outcome == history.Exhausted || op.Outcome == history.InUse:
		return 0
	case op.Attempts == 0:
		return -1
	case checked(op):
		return op.Attempts - 1
	default:
		return op.Attempts
	}
}

// instantKnown reports whether op's Now is the instant at which the log decided it.
func instantKnown(op history.Op) bool {
	return op.Outcome == history.OK && op.Kind.Op() != 0
}

// alive reports whether op observed a live lease.
func alive(op history.Op) bool {
	switch {
	case op.Outcome == history.Held:
		return true
	case op.Outcome == history.OK && (op.Kind == history.Acquire || op.Kind == history.Renew || op.Kind == history.Forget):
		return true
	case op.Outcome == history.OK && op.Kind == history.Evict && op.Changed:
		return true
	case op.Outcome == history.OK && op.Kind == history.Release:
		return false
	default:
		return op.Remaining > 0
	}
}
