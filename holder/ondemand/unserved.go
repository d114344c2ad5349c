package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A listed key has no caller to return an error to. So this file warns of the listed keys that do not run in this
// service: those that cannot be started, and those that somebody else holds.
const (
	// warnDelay lets a retry or a peer succeed first, and collects the keys that fail together.
	warnDelay = 5 * time.Second
	// warnInterval is the minimum time between two warnings of one kind.
	warnInterval = time.Minute
)

// unservedKeys is the state of those warnings. The replica's mutex guards it.
type unservedKeys[T any] struct {
	replica *Replica[T]

	refused       map[string]error // the keys that could not be started since the last check
	refusedDueAt  time.Duration    // when to check them
	refusedMuteTo time.Duration

	holders       map[string]grant // of the keys that the watch has reported as held
	foreign       map[string]grant // those that no replica had at the last check
	foreignDueAt  time.Duration
	foreignMuteTo time.Duration
}

type grant struct {
	owner string
	epoch uint64
}

func newUnservedKeys[T any](r *Replica[T]) unservedKeys[T] {
	return unservedKeys[T]{
		replica:      r,
		refused:      map[string]error{},
		holders:      map[string]grant{},
		foreignDueAt: r.clock.Monotonic() + 2*joinDelay,
	}
}

// refuseLocked records why key could not be started, if it is listed.
func (u *unservedKeys[T]) refuseLocked(key string, err error) {
	if !u.replica.listed.has(key) {
		return
	}
	if len(u.refused) == 0 {
		u.refusedDueAt = max(u.replica.clock.Monotonic()+warnDelay, u.refusedMuteTo)
	}
	u.refused[key] = err
}

func (u *unservedKeys[T]) forgetRefusalLocked(key string) { delete(u.refused, key) }

func (u *unservedKeys[T]) heldLocked(record lease.Record) {
	u.holders[record.Key] = grant{owner: record.Owner, epoch: record.Epoch}
}

func (u *unservedKeys[T]) freedLocked(key string) { delete(u.holders, key) }

func (u *unservedKeys[T]) tickLocked() {
	now := u.replica.clock.Monotonic()
	if len(u.refused) > 0 && now >= u.refusedDueAt {
		u.warnOfRefusedLocked(now)
	}
	if now >= u.foreignDueAt {
		u.warnOfForeignLocked(now)
	}
}

func (u *unservedKeys[T]) warnOfRefusedLocked(now time.Duration) {
	r := u.replica
	count, first := 0, ""
	for key := range u.refused {
		_, free := r.listed.free[key]
		a := r.keys.byKey[key]
		if free && (a == nil || !a.life.State().Running()) {
			count++
			first = firstKey(first, key)
		}
	}
	if count > 0 {
		r.log.Warn("cannot start listed keys, so they run nowhere; retrying",
			"keys", count, "key", first, "error", u.refused[first])
		u.refusedMuteTo = now + warnInterval
	}
	clear(u.refused)
}

// warnOfForeignLocked warns of the grants that were foreign at the last check too. That was over a TTL ago, so the leases
// of a replica that has died have expired since.
func (u *unservedKeys[T]) warnOfForeignLocked(now time.Duration) {
	r := u.replica
	previous := u.foreign
	u.foreign = u.findForeignLocked()
	u.foreignDueAt = now + r.config.Holder.TTL + warnDelay

	count, first := 0, ""
	for key, g := range u.foreign {
		if previous[key] == g {
			count++
			first = firstKey(first, key)
		}
	}
	if count > 0 && now >= u.foreignMuteTo {
		r.log.Warn("listed keys are held outside this service; if another service lists the same names, give each a prefix",
			"service", r.config.Service, "keys", count, "key", first, "holder", u.foreign[first].owner)
		u.foreignMuteTo = now + warnInterval
	}
}

// findForeignLocked returns the keys that are held, but not by this replica or a peer.
func (u *unservedKeys[T]) findForeignLocked() map[string]grant {
	r := u.replica
	if len(u.holders) == 0 || r.placer.group.Contact().Err(time.Now()) != nil { // the peers are unknown then
		return nil
	}
	isPeer := map[string]bool{}
	for _, p := range r.placer.peers {
		isPeer[p.Owner] = true
	}
	foreign := map[string]grant{}
	for key, g := range u.holders {
		if !isPeer[g.owner] && !r.keys.has(key) {
			foreign[key] = g
		}
	}
	return foreign
}

// firstKey returns the key that sorts first. The empty string means none.
func firstKey(first, key string) string {
	if first == "" {
		return key
	}
	return min(first, key)
}
