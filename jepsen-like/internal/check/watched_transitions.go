package check

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file checks that each event of a key can follow the one before it:
//
//	free  -- Acquired -->                       held, at the next epoch
//	held  -- Renewed -->                        held
//	held  -- Released, Evicted or Expired -->   free
//	free  -- Retired -->                        no record
//
// A graceful eviction leaves the lease held until it expires. So does a delayed release, which asks to keep
// the key taken for a while. A Forgotten event only raises the key's floor, the highest epoch whose data is erased.
//
// For each event w, [segment.walk] calls problemWith and then update. The methods compare:
//
//	k.record   the key's previous event, or its listed record
//	k.status   whether its lease is held, according to the events so far
//	w          the new event; At is its cluster time, and LeaseUntil the expiry after it
//
// A problem completes the sentence "The watcher received w, but...".

// problemWith returns why w cannot be the key's next event, or "".
// seesRenewals says whether the watcher receives renewal events.
func (k *watchedKey) problemWith(w history.Watched, seesRenewals bool) string {
	kind, known := protocol.ParseEventKind(w.Event)
	switch {
	case !known:
		return "the event kind is unknown"
	case kind == lease.Restored:
		return "no backup was restored"
	case kind == lease.Acquired:
		return k.problemWithAcquire(w)
	}

	if problem := k.problemWithFields(w, kind); problem != "" {
		return problem
	}
	switch kind {
	case lease.Forgotten:
		return k.problemWithForget(w)
	case lease.Retired:
		return k.problemWithRetirement()
	default:
		return k.problemWithLeaseEvent(w, kind, seesRenewals)
	}
}

// problemWithFields checks that w, which is not an acquire, changes only the fields that its kind may change.
func (k *watchedKey) problemWithFields(w history.Watched, kind lease.EventKind) string {
	before := k.record
	switch {
	case w.Epoch != before.Epoch || w.Owner != before.Owner:
		return fmt.Sprintf("the latest grant was epoch %d of %q", before.Epoch, before.Owner)
	case kind != lease.Evicted && w.Evicted != before.Evicted:
		return fmt.Sprintf("evicted was %t", before.Evicted)
	case kind != lease.Forgotten && w.Floor != before.Floor:
		return fmt.Sprintf("the floor was %d", before.Floor)
	default:
		return ""
	}
}

func (k *watchedKey) problemWithForget(w history.Watched) string {
	if w.Floor <= k.record.Floor {
		return fmt.Sprintf("the floor was %d already", k.record.Floor)
	}
	return ""
}

func (k *watchedKey) problemWithRetirement() string {
	if k.status == isHeld {
		return "no event ended the lease"
	}
	return ""
}

// problemWithLeaseEvent checks the kinds of event that need a lease that has not ended.
func (k *watchedKey) problemWithLeaseEvent(w history.Watched, kind lease.EventKind, seesRenewals bool) string {
	if k.status == ended {
		return "the lease was " + k.endReason
	}
	expiryKnown := k.knowsExpiry(seesRenewals)
	switch kind {
	case lease.Renewed:
		return k.problemWithRenewal(w, seesRenewals)
	case lease.Evicted:
		return k.problemWithEviction(w, expiryKnown)
	case lease.Released:
		return k.problemWithRelease(w, expiryKnown)
	case lease.Expired:
		return k.problemWithExpiry(w, expiryKnown)
	default:
		return ""
	}
}

// The following methods each return the problem with one kind of event, or "". If expiryKnown is set,
// k.record has the lease's actual expiry. Otherwise the lease may have been extended since: by a session, or by
// renewals that this watcher does not receive.

func (k *watchedKey) problemWithRenewal(w history.Watched, seesRenewals bool) string {
	switch {
	case !seesRenewals:
		return "it did not request renewals"
	case k.record.Evicted:
		return "its owner was evicted"
	case w.LeaseUntil.Millis() < k.record.LeaseUntil.Millis():
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

func (k *watchedKey) problemWithRelease(w history.Watched, expiryKnown bool) string {
	inPast := w.LeaseUntil.Millis() < w.At.Millis()
	extended := expiryKnown && w.LeaseUntil.Millis() > k.record.LeaseUntil.Millis()
	if inPast || extended {
		return "the expiry is not between the release and the previous expiry"
	}
	return ""
}

func (k *watchedKey) problemWithAcquire(w history.Watched) string {
	switch {
	case w.Epoch != k.record.Epoch+1:
		return fmt.Sprintf("the previous epoch was %d", k.record.Epoch)
	case k.status == isHeld:
		return "no event ended the previous lease"
	case w.Floor != k.record.Floor:
		return fmt.Sprintf("the floor was %d", k.record.Floor)
	case w.Evicted:
		return "a new grant cannot be evicted"
	default:
		return ""
	}
}

// problemWithEviction validates a graceful or immediate eviction event.
func (k *watchedKey) problemWithEviction(w history.Watched, expiryKnown bool) string {
	immediate := w.LeaseUntil.Millis() == w.At.Millis()
	switch {
	case !w.Evicted:
		return "the record is not marked as evicted"
	case !immediate && k.record.Evicted:
		return "it was evicted already"
	case !immediate && k.expiryMoved(w, expiryKnown):
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

func (k *watchedKey) problemWithExpiry(w history.Watched, expiryKnown bool) string {
	switch {
	case w.At.Millis() < w.LeaseUntil.Millis():
		return "the expiry is in the future"
	case k.expiryMoved(w, expiryKnown):
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

// expiryMoved reports whether w's expiry differs from the key's in a way that no unseen renewal explains.
func (k *watchedKey) expiryMoved(w history.Watched, expiryKnown bool) bool {
	if expiryKnown {
		return w.LeaseUntil != k.record.LeaseUntil
	}
	return w.LeaseUntil < k.record.LeaseUntil
}

// update makes w the key's latest entry, and sets the status.
func (k *watchedKey) update(w history.Watched, seesRenewals bool) {
	switch w.Event {
	case lease.Acquired.String():
		k.status = isHeld
	case lease.Released.String():
		k.endUnlessDelayed(w, seesRenewals, "released")
	case lease.Evicted.String():
		k.endUnlessDelayed(w, seesRenewals, "ended by an eviction")
	case lease.Expired.String():
		k.status = ended
		k.endReason = "already expired"
	}
	k.record = w
}

// endUnlessDelayed sets the status after w, a release or an eviction. k.record must still be the previous entry.
//
// Times are rounded to milliseconds, so it is not always clear whether w has ended the lease. For an event at 6000:
//
//	expiry before     expiry after   status
//	7000              7000           unchanged: the lease lasts until it expires
//	7000              6000           ended
//	6000 or unknown   6000           unclear: it may last into this millisecond, and get an expiry event
func (k *watchedKey) endUnlessDelayed(w history.Watched, seesRenewals bool, reason string) {
	if w.LeaseUntil > w.At {
		return
	}
	if w.LeaseUntil == k.record.LeaseUntil || !k.knowsExpiry(seesRenewals) {
		k.status = unclear
		return
	}
	k.status = ended
	k.endReason = reason
}
