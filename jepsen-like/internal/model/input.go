package model

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// input is one operation as the model sees it: the request, and the response if there was one. Porcupine, the
// linearizability checker, searches for a valid order of the operations, and tries each by passing it to [rules.step].
// All times are whole milliseconds.
type input struct {
	op history.Op
	// id is an acquire's request ID. If the client library chose the ID, the history does not have it, so the
	// model makes up a unique placeholder.
	id              string
	idIsPlaceholder bool

	ttl       int64 // as requested
	clock     int64 // the cluster clock in the response
	expiry    int64 // the expiry in the response
	remaining int64 // the time left in the response

	// rank is, for a successful mutation, the number of such mutations with an earlier clock. The search must
	// place all of those first.
	rank int
	role role
	// basesToSkip chooses the epoch to assume for an acquire that has no response, if its key has no record. Such a key
	// starts one above the cluster's "base", which rises as keys are retired. If the base may have been 3 or 0, the
	// search gets two copies of the acquire: basesToSkip 0 tries epoch 4, and basesToSkip 1 tries epoch 1.
	basesToSkip int
}

// role is an operation's role in the search.
type role uint8

const (
	completed     role = iota // has a result or rejection, which must be valid
	indeterminate             // one attempt without a response, which may or may not take effect
	endOfHistory              // a marker after all responses; attempts placed after it have no effect
)

// inputOf converts op, with the role completed.
func inputOf(op history.Op) *input {
	in := &input{
		op:        op,
		id:        op.RequestID,
		ttl:       op.TTL.Milliseconds(),
		clock:     op.Now.Millis(),
		expiry:    op.Record.LeaseUntil.Millis(),
		remaining: millisUp(op.Remaining),
	}
	// Round as the API does. An owner must not overestimate its time, so a mutation's result is rounded down.
	// Reads and rejections are rounded up.
	if op.Outcome == history.OK && op.Kind != history.Get {
		in.remaining = op.Remaining.Milliseconds()
	}
	mayBeRetried := op.Attempts != 1
	if op.Kind == history.Acquire && op.RequestID == "" && mayBeRetried {
		in.id = fmt.Sprintf("\x00own of %d", op.ID) // the zero byte sets it apart from real IDs
		in.idIsPlaceholder = true
	}
	return in
}

// hasRemaining reports whether a mutation's response agrees with the remaining time that the model has computed. The
// store subtracts exact times and then rounds down, so its result may be 1 ms less than the model's.
func (in *input) hasRemaining(left int64) bool {
	return in.remaining == left || in.remaining == max(0, left-1)
}

func millisUp(d time.Duration) int64 {
	return int64((d + time.Millisecond - 1) / time.Millisecond)
}

// hasCheckedResponse reports whether the model checks op's response.
func hasCheckedResponse(op history.Op) bool {
	switch op.Outcome {
	case history.OK, history.Held, history.Lost:
		return op.Kind != history.GetStale
	default:
		return false
	}
}

// unlimited is the number of effects of an operation whose client retried it internally.
const unlimited = -1

// maxUnackedEffects returns how many attempts of op may have taken effect without a response, or [unlimited].
func maxUnackedEffects(op history.Op) int {
	switch op.Outcome {
	case history.Unavailable, history.Invalid, history.Exhausted, history.InUse: // definitely not applied
		return 0
	}
	switch {
	case op.Kind == history.Get || op.Kind == history.GetStale:
		return 0
	case op.Attempts == 0: // the number is unknown
		return unlimited
	case hasCheckedResponse(op):
		return op.Attempts - 1 // one attempt got the response
	default:
		return op.Attempts
	}
}

// hasLogTime reports whether op is a successful mutation, whose response has the time of its log entry.
func hasLogTime(op history.Op) bool {
	isMutation := op.Kind.Op() != 0
	return op.Outcome == history.OK && isMutation
}

// showsLiveLease reports whether op's response proves that the lease had not ended. The remaining time alone
// does not tell, because it may have been rounded down to 0.
func showsLiveLease(op history.Op) bool {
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
