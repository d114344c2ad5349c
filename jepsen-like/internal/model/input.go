package model

import (
	"fmt"
	"math"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// input is one operation as the model sees it: the request, and the response if there was one. The linearizability
// check searches for an order of a key's inputs in which a correct store would have given every response.
type input struct {
	op    history.Op
	role  role
	times // those of op, in milliseconds

	// id is the owner and request ID of an acquire, by which the store recognizes a retry. If the client library chose
	// the request ID, the history does not have it, so the model makes up a unique placeholder.
	id              acquireID
	idIsPlaceholder bool

	// earlierMutations lets the search discard impossible orders early. The cluster clock never decreases, so if 5
	// successful mutations have an earlier cluster time than this operation, all 5 must come before it. Only the role
	// completed has this count.
	earlierMutations int
	// epochChoice is for an acquire without a response. If its key has no record, the epoch of its grant is uncertain:
	// a new key starts above the epochs of all deleted ("retired") keys. If 9, 4 and 1 are possible, the search gets
	// three copies of the acquire, with the choices 0, 1 and 2.
	epochChoice int
}

// role is an operation's role in the search for a valid order.
type role uint8

const (
	completed     role = iota // has a result or rejection, which must be valid
	indeterminate             // one attempt without a response, which may or may not take effect
	endOfHistory              // a marker after all responses; attempts placed after it have no effect
)

func newInput(op history.Op, role role) *input {
	in := &input{op: op, role: role, times: timesOf(op), id: acquireIDOf(op)}
	mayBeRetried := maxAttempts(op) > 1
	if op.Kind == history.Acquire && op.RequestID == "" && mayBeRetried {
		in.id.requestID = fmt.Sprint(placeholderPrefix, op.ID)
		in.idIsPlaceholder = true
	}
	return in
}

// maxAttempts returns how often op may have been sent.
func maxAttempts(op history.Op) int {
	if op.Attempts <= 0 { // not recorded, because the client library retried internally
		return math.MaxInt
	}
	return op.Attempts
}

// placeholderPrefix starts with a zero byte, which sets a placeholder apart from real request IDs.
const placeholderPrefix = "\x00placeholder "

func acquireIDOf(op history.Op) acquireID { return acquireID{op.Owner, op.RequestID} }

// responsesOf returns the operations whose responses must be checked.
func responsesOf(ops []history.Op) []*input {
	var responses []*input
	var logTimes []int64 // the cluster times of the successful mutations
	for _, op := range ops {
		if !hasCheckedResponse(op) {
			continue
		}
		in := newInput(op, completed)
		responses = append(responses, in)
		if hasLogTime(op) {
			logTimes = append(logTimes, in.clock)
		}
	}

	slices.Sort(logTimes)
	for _, in := range responses {
		// The position in the sorted list is the number of earlier times.
		in.earlierMutations, _ = slices.BinarySearch(logTimes, in.clock)
	}
	return responses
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

// maxUnackedEffects returns how many attempts of op may have taken effect without a response. For a renewal that was
// sent 3 times, that is 3 if it never got a response, and 2 if it did.
func maxUnackedEffects(op history.Op) int {
	switch op.Outcome {
	case history.Unavailable, history.Invalid, history.Exhausted, history.InUse: // definitely not applied
		return 0
	}
	switch {
	case op.Kind == history.Get || op.Kind == history.GetStale:
		return 0
	case hasCheckedResponse(op):
		return maxAttempts(op) - 1 // one attempt got the response
	default:
		return maxAttempts(op)
	}
}

// hasLogTime reports whether op is a successful mutation, whose response has the time of its log entry.
func hasLogTime(op history.Op) bool {
	isMutation := op.Kind.Op() != 0 // a read has no operation in the log
	return op.Outcome == history.OK && isMutation
}

// deletedRecord reports whether op is an acknowledged retirement of a key that had a record.
func deletedRecord(op history.Op) bool {
	return op.Kind.Op() == lease.OpRetire && op.Outcome == history.OK && op.Changed
}

// showsLiveLease reports whether op's response proves that the lease had not ended. The remaining time alone
// does not tell, because it may have been rounded down to 0.
func showsLiveLease(op history.Op) bool {
	if op.Outcome != history.OK {
		return op.Outcome == history.Held || op.Remaining > 0
	}
	switch op.Kind {
	case history.Acquire, history.Renew, history.Forget: // these succeed only with a live lease
		return true
	case history.Release:
		return false
	case history.Evict: // it changes only a live lease, and does not end it
		return op.Changed || op.Remaining > 0
	default:
		return op.Remaining > 0
	}
}
