package fsm

import (
	"fmt"
	"maps"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/lease"
)

// This file enforces quotas, which limit the number of keys under a prefix and the size of a lease's
// attributes. The leader copies the quota from its policy file into each acquire, so all nodes decide alike
// even if their policy files differ.
//
// Counting the keys under a prefix takes a scan of the state, in the [recordBuffer]. The [batchState] then corrects the
// result for the changes of the entry that is being applied. Each of the two caches its counts in a [prefixCounts], and
// keeps them up to date. The counts are not part of snapshots or digests.

// overQuota returns the rejection of an acquire that exceeds its quota, or nil.
func (s step) overQuota() error {
	m, q := s.mutation, s.mutation.Quota
	if q == nil {
		return nil
	}

	size := 0
	for name, value := range m.Attributes {
		size += len(name) + len(value)
	}

	// A limit of 0 means no limit.
	isNewKey := s.before == nil
	switch {
	case q.AttributeBytes > 0 && uint64(size) > q.AttributeBytes:
		return &lease.ExhaustedError{
			Quota:    lease.QuotaAttributeBytes,
			Resource: "bytes of attributes",
			Limit:    q.AttributeBytes,
			Key:      m.Key,
		}
	case q.Keys > 0 && isNewKey && uint64(s.batch.countKeys(q.Prefix)) >= q.Keys:
		return &lease.ExhaustedError{
			Quota:    lease.QuotaKeys,
			Resource: fmt.Sprintf("keys under %q", q.Prefix),
			Limit:    q.Keys,
			Key:      m.Key,
		}
	}
	return nil
}

// countKeys returns the number of keys under prefix, including the changes of the batch so far.
func (b *batchState) countKeys(prefix string) int {
	return b.counts.get(prefix, func() int {
		n := b.prior.countKeys(prefix)
		for _, c := range b.changes {
			if strings.HasPrefix(c.key(), prefix) {
				n += c.keyDelta()
			}
		}
		return n
	})
}

// countKeys implements [priorRecords]. It scans a prefix once for each state file.
func (b *recordBuffer) countKeys(prefix string) int {
	return b.counts.get(prefix, func() (n int) {
		for range b.state.rows(recordsBucket, rowRange{prefix: prefix}) {
			n++
		}
		return n
	})
}

// QuotaKeys returns the number of keys under each prefix whose key quota was checked since the
// state file was created.
func (f *FSM) QuotaKeys() map[string]int {
	s, err := f.acquireFile()
	if err != nil {
		return nil
	}
	defer f.releaseFile(s)
	s.counts.mu.Lock()
	defer s.counts.mu.Unlock()
	return maps.Clone(s.counts.keys)
}

// keyDelta returns by how much c changes the number of keys.
func (c change) keyDelta() int {
	switch {
	case c.before == nil:
		return 1
	case c.after == nil:
		return -1
	}
	return 0
}

// prefixCounts caches the number of keys under prefixes. Invariant: update has seen every change
// since a prefix was counted. Only the goroutine that applies entries changes it, so that goroutine can read
// without mu. The lock is for [FSM.QuotaKeys].
type prefixCounts struct {
	mu      sync.Mutex
	keys    map[string]int
	longest int // the length of the longest prefix in keys
}

// get returns the number of keys under prefix. It calls count if that is not cached.
func (p *prefixCounts) get(prefix string, count func() int) int {
	if n, ok := p.keys[prefix]; ok {
		return n
	}
	n := count()
	p.set(prefix, n)
	return n
}

// update adjusts the count of every cached prefix of the key that c adds or removes.
func (p *prefixCounts) update(c change) {
	key := c.key()
	delta := c.keyDelta()
	if delta == 0 {
		return
	}
	// Look up each prefix of the key: for "ab", these are "", "a" and "ab".
	for end := range min(len(key), p.longest) + 1 {
		if n, ok := p.keys[key[:end]]; ok {
			p.set(key[:end], n+delta)
		}
	}
}

func (p *prefixCounts) set(prefix string, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.keys == nil {
		p.keys = map[string]int{}
	}
	p.keys[strings.Clone(prefix)] = n // without a copy, prefix would keep its whole log entry in memory
	p.longest = max(p.longest, len(prefix))
}
