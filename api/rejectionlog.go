package api

import (
	"cmp"
	"container/list"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// maxRejections limits a [RejectionLog] to about 1 MiB with the longest keys and owners.
const maxRejections = 1000

// RejectionLog records the holder calls that a node rejected recently. Successful calls never touch
// it. When it is full, the flow with the most entries loses its oldest. It is safe for concurrent
// use.
type RejectionLog struct {
	mu sync.Mutex
	// flows has a *rejectionEntry for each call in byCall, the latest first. No list is empty.
	flows    map[string]*list.List
	recorded uint64
	byCall   map[rejectedCall]*list.Element
}

// rejectedCall is the key of an entry. Retries share an entry, so that a retry loop does not evict
// other entries.
type rejectedCall struct {
	flow       string
	op         lease.Op
	key, owner string
	reason     lease.Code
}

type rejectionEntry struct {
	rejectedCall
	count  int64
	latest time.Time
	order  uint64 // of the latest occurrence
}

// NewRejectionLog returns an empty log.
func NewRejectionLog() *RejectionLog {
	return &RejectionLog{flows: map[string]*list.List{}, byCall: map[rejectedCall]*list.Element{}}
}

// record adds a failed request if it is a rejected holder call.
func (l *RejectionLog) record(ctx context.Context, request any, reason lease.Code) {
	call, ok := rejectedCallOf(request, reason)
	if !ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	call.flow = flow.Of(ctx)
	element := l.byCall[call]
	if element == nil {
		if len(l.byCall) == maxRejections {
			l.evictLocked()
		}
		if l.flows[call.flow] == nil {
			l.flows[call.flow] = list.New()
		}
		element = l.flows[call.flow].PushFront(&rejectionEntry{rejectedCall: call})
		l.byCall[call] = element
	}
	l.flows[call.flow].MoveToFront(element)
	l.recorded++
	entry := element.Value.(*rejectionEntry)
	entry.count, entry.latest, entry.order = entry.count+1, time.Now(), l.recorded
}

// evictLocked removes the oldest entry of the largest flows.
func (l *RejectionLog) evictLocked() {
	oldest := func(entries *list.List) uint64 { return entries.Back().Value.(*rejectionEntry).order }
	var largest *list.List
	for _, entries := range l.flows {
		if largest == nil || entries.Len() > largest.Len() || entries.Len() == largest.Len() && oldest(entries) < oldest(largest) {
			largest = entries
		}
	}
	call := largest.Remove(largest.Back()).(*rejectionEntry).rejectedCall
	delete(l.byCall, call)
	if largest.Len() == 0 {
		delete(l.flows, call.flow)
	}
}

// rejectedCallOf returns false for a failure that is not recorded.
func rejectedCallOf(request any, reason lease.Code) (rejectedCall, bool) {
	switch reason {
	case lease.CodeHeld, lease.CodeLost, lease.CodeSessionLost, lease.CodeNotWaiting, lease.CodeRestoring, lease.CodeForbidden, lease.CodeInvalid:
	default: // unauthenticated clients can cause these, and must not write to the log
		return rejectedCall{}, false
	}
	call := rejectedCall{reason: reason}
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		if r.GetWaitMs() > 0 && reason == lease.CodeHeld { // the usual end of a poll
			return rejectedCall{}, false
		}
		call.op = lease.OpAcquire
	case *leasepb.RenewRequest:
		call.op = lease.OpRenew
	case *leasepb.ReleaseRequest:
		call.op = lease.OpRelease
	case *leasepb.ForgetRequest:
		call.op = lease.OpForget
	case *leasepb.OpenSessionRequest:
		call.op, call.owner = lease.OpOpenSession, string(r.GetOwner())
	case *leasepb.RenewSessionRequest:
		call.op, call.owner = lease.OpRenewSession, string(r.GetOwner())
	default:
		return rejectedCall{}, false
	}
	r, hasKey := request.(holdingRequest)
	if !hasKey {
		return call, lease.RenewSessionRequest{Session: 1, Owner: call.owner}.Validate() == nil
	}
	call.key, call.owner = string(r.GetKey()), string(r.GetOwner())
	// Validation guarantees that key and owner are short and printable. A release has no other
	// fields to validate.
	return call, lease.Mutation{Op: lease.OpRelease, Key: call.key, Owner: call.owner, Epoch: 1}.Validate() == nil
}

// latest returns up to limit entries whose keys begin with prefix, the latest first.
func (l *RejectionLog) latest(prefix string, limit int) []rejectionEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	var found []rejectionEntry
	for _, element := range l.byCall {
		if entry := element.Value.(*rejectionEntry); strings.HasPrefix(entry.key, prefix) {
			found = append(found, *entry)
		}
	}
	slices.SortFunc(found, func(a, b rejectionEntry) int { return cmp.Compare(b.order, a.order) })
	return found[:min(limit, len(found))]
}
