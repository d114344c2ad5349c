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
// A delayed release and a graceful eviction leave the lease held until it expires. The text of a problem states
// the fact that the event contradicts.

// problemWith returns why w cannot be the key's next event, or "".
// renewals says whether the watcher receives renewal events.
func (k *watchedKey) problemWith(w history.Watched, renewals bool) string {
	kind, known := lease.ParseEventKind(w.Event)
	before := k.record
	switch {
	case !known:
		return "the event kind is unknown"
	case kind == lease.Restored:
		return "no backup was restored"
	case kind == lease.Acquired:
		return k.acquired(w)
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
		return "the lease was " + k.how
	}

	// The remaining events change a lease that is held.
	exact := k.knowsExpiry(renewals)
	switch kind {
	case lease.Renewed:
		return k.renewed(w, renewals)
	case lease.Evicted:
		return k.evicted(w, exact)
	case lease.Released:
		return k.released(w, exact)
	case lease.Expired:
		return k.expired(w, exact)
	default:
		return ""
	}
}

// The following methods each return the problem with one kind of event, or "". If exact is set,
// k.record has the lease's actual expiry; otherwise, the lease may have been extended unseen.

func (k *watchedKey) renewed(w history.Watched, renewals bool) string {
	switch {
	case !renewals:
		return "it did not request renewals"
	case k.record.Evicted:
		return "its owner was evicted"
	case w.LeaseUntil.Millis() < k.record.LeaseUntil.Millis():
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

func (k *watchedKey) released(w history.Watched, exact bool) string {
	inPast := w.LeaseUntil.Millis() < w.At.Millis()
	extended := exact && w.LeaseUntil.Millis() > k.record.LeaseUntil.Millis()
	if inPast || extended {
		return "the expiry is not between the release and the previous expiry"
	}
	return ""
}

func (k *watchedKey) acquired(w history.Watched) string {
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

// evicted validates a graceful or immediate eviction event.
func (k *watchedKey) evicted(w history.Watched, exact bool) string {
	immediate := w.LeaseUntil.Millis() == w.At.Millis()
	switch {
	case !w.Evicted:
		return "the record is not marked as evicted"
	case !immediate && k.record.Evicted:
		return "it was evicted already"
	case !immediate && k.expiryMoved(w, exact):
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

func (k *watchedKey) expired(w history.Watched, exact bool) string {
	switch {
	case w.At.Millis() < w.LeaseUntil.Millis():
		return "the expiry is in the future"
	case k.expiryMoved(w, exact):
		return fmt.Sprintf("it was held until %d ms", k.record.LeaseUntil.Millis())
	default:
		return ""
	}
}

// expiryMoved reports whether w's expiry differs from the key's in a way that no unseen renewal explains.
func (k *watchedKey) expiryMoved(w history.Watched, exact bool) bool {
	if exact {
		return w.LeaseUntil != k.record.LeaseUntil
	}
	return w.LeaseUntil < k.record.LeaseUntil
}

// become updates the key's state from w.
//
// If a release or an eviction shows an expiry in its own millisecond, it has either ended the lease, or left it
// to expire a moment later. Unless the expiry is known to have moved, the status is then unclear.
func (k *watchedKey) become(w history.Watched, renewals bool) {
	before := k.record.LeaseUntil
	exact := k.knowsExpiry(renewals)
	k.record = w
	switch w.Event {
	case lease.Acquired.String():
		k.status = isHeld
	case lease.Released.String():
		switch {
		case w.LeaseUntil > w.At: // delayed
		case w.LeaseUntil == before || !exact: // possibly delayed, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.how = "released"
		}
	case lease.Evicted.String():
		switch {
		case w.LeaseUntil > w.At: // graceful
		case w.LeaseUntil == before || !exact: // possibly graceful, expiring within this millisecond
			k.status = unclear
		default:
			k.status = ended
			k.how = "ended by an eviction"
		}
	case lease.Expired.String():
		k.status = ended
		k.how = "already expired"
	}
}
