package raftnet

import (
	"maps"
	"slices"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file retires keys, which deletes their records, when their number nears a limit. For example, with 800 keys and
// a limit of 1,000, the leader retires the 150 that have been free (without a lease) longest, which leaves 65%.

const (
	// When keys exceed retireAbove of a limit, the leader retires the oldest, down to retireTo. The
	// rest of the limit is room for the keys that arrive meanwhile.
	retireAbove = 0.75
	retireTo    = 0.65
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
	q := query.Idle{Prefix: prefix, For: fsm.MinIdle}
	admitted := r.admitCount(q, limit)
	if !admitted {
		return nil
	}
	keyCount, freeSince, err := r.countKeys(q)
	if err != nil {
		return err
	}
	r.keyCounts[prefix] = keyCount

	count := min(excessKeys(keyCount, limit), len(freeSince))
	if count == 0 {
		return nil
	}
	return r.retire(q, newOldestKeys(freeSince, count).choose)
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

// countKeys counts all keys under the prefix of q. For each key that has been free for at least q.For, it also returns
// the time at which the key became free.
func (r *retirer) countKeys(q query.Idle) (keyCount int, freeSince []lease.Instant, err error) {
	err = r.scan(q, func(page query.IdleView) error {
		keyCount += page.Examined
		for _, k := range page.Keys {
			freeSince = append(freeSince, k.Since)
		}
		return nil
	})
	return keyCount, freeSince, err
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
