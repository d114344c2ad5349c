package check

import (
	"fmt"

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
// the key taken for a while.
//
// [segment.walk] keeps a watchedKey for each key, with its previous entry (record) and whether its lease is
// held (status). For each event w, it calls problemWith and then update. In w, At is the cluster time of the
// event, and LeaseUntil the expiry after it. A problem completes the sentence "The watcher received w, but...".

// problemWith returns why w cannot be the key's next event, or "".
// seesRenewals says whether the watcher receives renewal events.
func (k *watchedKey) problemWith(w history.Watched, seesRenewals bool) string {
	kind, known := lease.ParseEventKind(w.Event)
	before := k.record
	switch {
	case !known:
		return "the event kind is unknown"
	case kind == lease.Restored:
		return "no backup was restored"
	case kind == lease.Acquired:
		return k.problemWithAcquire(w)
	case w.Epoch != before.Epoch || w.Owner != before.Owner:
		return fmt.Sprintf("the latest grant was epoch %d of %q", before.Epoch, before.Owner)
	case kind != lease.Evicted && w.Evicted != before.Evicted:
		return fmt.Sprintf("evicted was %t", before.Evicted)
	case kind == lease.Forgotten:
		if w.Floor <= before.Floor {
			return fmt.Sprintf("the floor was %d already", before.Floor)
		}
		return ""
	case w.Floor != before.Floor:
		return fmt.Sprintf("the floor was %d", before.Floor)
	case kind == lease.Retired && k.status == isHeld:
		return "no event ended the lease"
	case kind == lease.Retired:
		return ""
	case k.status == ended:
		return "the lease was " + k.endReason
	}

	// The remaining events change a lease that is held.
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
//
// Times are rounded to milliseconds, so a release at 6000 that shows the expiry 6000 is ambiguous. If the
// expiry was 7000 before, the release has ended the lease. If it was 6000 already, or is unknown, the release
// may be a delayed one, which an expiry event will follow. The status is then unclear. The same goes for
// evictions.
func (k *watchedKey) update(w history.Watched, seesRenewals bool) {
	previousExpiry := k.record.LeaseUntil
	expiryKnown := k.knowsExpiry(seesRenewals)
	k.record = w
	switch w.Event {
	case lease.Acquired.String():
		k.status = isHeld
	case lease.Released.String():
		switch {
		case w.LeaseUntil > w.At: // delayed
		case w.LeaseUntil == previousExpiry || !expiryKnown: // possibly delayed, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.endReason = "released"
		}
	case lease.Evicted.String():
		switch {
		case w.LeaseUntil > w.At: // graceful
		case w.LeaseUntil == previousExpiry || !expiryKnown: // possibly graceful, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.endReason = "ended by an eviction"
		}
	case lease.Expired.String():
		k.status = ended
		k.endReason = "already expired"
	}
}
