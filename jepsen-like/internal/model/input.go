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

	ttl       int64 // as requested
	now       int64 // the cluster clock in the response
	until     int64 // the expiry in the response
	remaining int64 // the time left in the response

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
		op:        op,
		id:        op.RequestID,
		ttl:       op.TTL.Milliseconds(),
		now:       op.Now.Millis(),
		until:     op.Record.LeaseUntil.Millis(),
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

// unlimited is the number of effects of an operation whose client retried it internally.
const unlimited = -1

// mayHaveActed returns the maximum number of op's unacknowledged effects, or [unlimited].
func mayHaveActed(op history.Op) int {
	switch op.Outcome {
	case history.Unavailable, history.Invalid, history.Exhausted, history.InUse:
		return 0
	}
	switch {
	case op.Kind == history.Get || op.Kind == history.GetStale:
		return 0
	case op.Attempts == 0:
		return unlimited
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
	needsLiveLease := op.Kind == history.Acquire || op.Kind == history.Renew || op.Kind == history.Forget
	switch {
	case op.Outcome == history.Held:
		return true
	case op.Outcome == history.OK && needsLiveLease:
		return true
	case op.Outcome == history.OK && op.Kind == history.Evict && op.Changed:
		return true
	case op.Outcome == history.OK && op.Kind == history.Release:
		return false
	default:
		return op.Remaining > 0
	}
}
