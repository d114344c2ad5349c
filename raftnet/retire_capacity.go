package raftnet

import (
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file retires keys, which deletes their records, when their number nears a limit. For example, with 800 keys and
// a limit of 1,000, the leader retires the 150 that have been free (without a lease) longest, which leaves 65%.
//
// Keys that were used only briefly go before established ones, as in a scan-resistant cache. Otherwise a flood of new
// keys would push out the keys in regular use, and then leave no room for their return.

const (
	// When keys exceed retireAbove of a limit, the leader retires the oldest, down to retireTo. The
	// rest of the limit is room for the keys that arrive meanwhile.
	retireAbove = 0.75
	retireTo    = 0.65
	// A key is established if it has been used over a span of establishedAfter. Such keys are not retired below
	// establishedShare of a limit, even if all others are too recent to go.
	establishedAfter = time.Minute
	establishedShare = 0.5
)

// keyCounts is the last known number of keys under each prefix. A prefix that was never counted is absent.
//
// The numbers normally come from the state machine. After a restart, however, the state machine counts a prefix only
// when a client adds a key under it, which is too late to make room. Until then, makeRoom counts the keys itself.
type keyCounts map[string]int

// makeRoomUnderLimits makes room under the quota of each prefix, and then under max-keys.
func (r *retirer) makeRoomUnderLimits(settings fsm.Settings) error {
	if r.cfg.KeyQuotas != nil {
		maps.Copy(r.keyCounts, r.cfg.FSM.QuotaKeys())
		for _, q := range r.cfg.KeyQuotas() {
			if err := r.makeRoom(q.Prefix, q.Keys); err != nil {
				return err
			}
		}
	}
	const allKeys = "" // the prefix of every key
	r.keyCounts[allKeys] = int(r.cfg.FSM.Keys())
	return r.makeRoom(allKeys, settings.MaxKeys)
}

// makeRoom retires the keys under prefix that have been free longest, if their number is near the limit.
//
// It scans twice, so that it need not keep all names in memory. The first scan collects only the times since
// which the keys are free. That gives a cutoff, and the second scan retires the keys up to it.
func (r *retirer) makeRoom(prefix string, limit uint64) error {
	q := query.Idle{Prefix: prefix, For: fsm.MinIdle, EstablishedAfter: establishedAfter}
	admitted := r.admitCount(q, limit)
	if !admitted {
		return nil
	}
	c, err := r.countKeys(q)
	if err != nil {
		return err
	}
	r.keyCounts[prefix] = c.keys

	briefCount, establishedCount := c.toRetire(limit)
	if briefCount+establishedCount == 0 {
		return nil
	}
	brief := newOldestKeys(c.briefSince, briefCount)
	established := newOldestKeys(c.establishedSince, establishedCount)
	return r.retire(q, func(k query.IdleKey) bool {
		if k.Established {
			return established.choose(k)
		}
		return brief.choose(k)
	})
}

// excessKeys returns how many of keyCount keys should be retired. That is 0 unless they are near the limit.
func excessKeys(keyCount int, limit uint64) int {
	if float64(keyCount) <= retireAbove*float64(limit) {
		return 0
	}
	return keyCount - int(retireTo*float64(limit))
}

// admitCount decides whether to scan the prefix of q in this round. A scan is needed if the number of keys is unknown,
// or was last seen near the limit. In the second case, the rate limit of admitScan applies.
func (r *retirer) admitCount(q query.Idle, limit uint64) bool {
	keyCount, known := r.keyCounts[q.Prefix]
	if !known {
		return true // only a scan can count them
	}
	if excessKeys(keyCount, limit) == 0 {
		return false
	}
	return r.admitScan(q, keyCount)
}

// census describes the keys under a prefix.
type census struct {
	keys, established int
	// These have the time at which each key became free, if it can be retired.
	briefSince, establishedSince []lease.Instant
}

// toRetire returns how many keys of each kind should be retired.
func (c census) toRetire(limit uint64) (brief, established int) {
	excess := excessKeys(c.keys, limit)
	brief = min(excess, len(c.briefSince))
	unprotected := max(0, c.established-int(establishedShare*float64(limit)))
	return brief, min(excess-brief, unprotected, len(c.establishedSince))
}

// countKeys scans the prefix of q.
func (r *retirer) countKeys(q query.Idle) (c census, err error) {
	err = r.scan(q, func(page query.IdleView) error {
		c.keys += page.Examined
		c.established += page.Established
		for _, k := range page.Keys {
			if k.Established {
				c.establishedSince = append(c.establishedSince, k.Since)
			} else {
				c.briefSince = append(c.briefSince, k.Since)
			}
		}
		return nil
	})
	return c, err
}

// oldestKeys chooses, during one scan, a number of keys that have been free longest.
//
// Many keys can become free at the same instant. For example, the three oldest of the times 1, 2, 2, 2, 3 are the key
// with the time 1, and only the first two with the time 2.
type oldestKeys struct {
	cutoff   lease.Instant
	tiesLeft int // how many more keys to choose at exactly the cutoff
}

func newOldestKeys(freeSince []lease.Instant, count int) *oldestKeys {
	if count == 0 {
		return &oldestKeys{}
	}
	slices.Sort(freeSince)
	cutoff := freeSince[count-1]
	return &oldestKeys{cutoff: cutoff, tiesLeft: count - slices.Index(freeSince, cutoff)}
}

func (o *oldestKeys) choose(k query.IdleKey) bool {
	if k.Since == o.cutoff {
		o.tiesLeft--
		return o.tiesLeft >= 0
	}
	return k.Since < o.cutoff
}
