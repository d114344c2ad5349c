package api

import (
	"container/list"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// maxRefusals bounds a [RefusalLog], to about 1 MiB with the longest keys and owners.
const maxRefusals = 1000

// RefusalLog keeps the calls of holders that a node has refused lately. Calls that succeed never
// touch it. It is safe for concurrent use.
type RefusalLog struct {
	mu sync.Mutex
	// entries has a *refusalEntry for each call in byCall, the latest first.
	entries list.List
	byCall  map[refusedCall]*list.Element
}

// refusedCall is what repetitions have in common. They share an entry, so that a client that
// retries in a loop does not push out the others.
type refusedCall struct {
	op         lease.Op
	key, owner string
	reason     lease.Code
}

type refusalEntry struct {
	refusedCall
	count  int64
	latest time.Time
}

// NewRefusalLog returns an empty log.
func NewRefusalLog() *RefusalLog { return &RefusalLog{byCall: map[refusedCall]*list.Element{}} }

// record keeps a request that has failed, if that is a refusal of a holder.
func (l *RefusalLog) record(request any, reason lease.Code) {
	call, ok := refusedCallOf(request, reason)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	element := l.byCall[call]
	if element == nil {
		element = l.entries.PushFront(&refusalEntry{refusedCall: call})
		l.byCall[call] = element
	}
	l.entries.MoveToFront(element)
	entry := element.Value.(*refusalEntry)
	entry.count, entry.latest = entry.count+1, time.Now()
	if l.entries.Len() > maxRefusals {
		delete(l.byCall, l.entries.Remove(l.entries.Back()).(*refusalEntry).refusedCall)
	}
}

// refusedCallOf returns false for a failure that is not kept.
func refusedCallOf(request any, reason lease.Code) (refusedCall, bool) {
	switch reason {
	case lease.CodeHeld, lease.CodeLost, lease.CodeNotWaiting, lease.CodeRestoring, lease.CodeForbidden, lease.CodeInvalid:
	default: // an unknown client can cause the others, and must not write what people read
		return refusedCall{}, false
	}
	call := refusedCall{reason: reason}
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		if r.GetWaitMs() > 0 && reason == lease.CodeHeld { // the usual end of a poll
			return refusedCall{}, false
		}
		call.op = lease.OpAcquire
	case *leasepb.RenewRequest:
		call.op = lease.OpRenew
	case *leasepb.ReleaseRequest:
		call.op = lease.OpRelease
	case *leasepb.ForgetRequest:
		call.op = lease.OpForget
	default:
		return refusedCall{}, false
	}
	r := request.(holdingRequest)
	call.key, call.owner = string(r.GetKey()), string(r.GetOwner())
	// Only a valid key and owner are bounded, and text. A release has nothing else to validate.
	return call, lease.Mutation{Op: lease.OpRelease, Key: call.key, Owner: call.owner, Epoch: 1}.Validate() == nil
}

// latest returns up to limit entries whose keys begin with prefix, the latest first.
func (l *RefusalLog) latest(prefix string, limit int) []refusalEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	var found []refusalEntry
	for element := l.entries.Front(); element != nil && len(found) < limit; element = element.Next() {
		if entry := element.Value.(*refusalEntry); strings.HasPrefix(entry.key, prefix) {
			found = append(found, *entry)
		}
	}
	return found
}
