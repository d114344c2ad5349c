package holder

import (
	"slices"
	"strings"
)

// leaseSet is a set of leases, indexed by key. A key has several if it is granted again before the
// holder learns that the earlier lease has ended. The holder's mutex guards it.
type leaseSet struct {
	byKey map[string]*Lease // linked through Lease.sameKey
	size  int
}

func (s *leaseSet) add(l *Lease) {
	l.sameKey, s.byKey[l.key] = s.byKey[l.key], l
	s.size++
}

func (s *leaseSet) remove(l *Lease) {
	leases := appendLinked(nil, s.byKey[l.key])
	delete(s.byKey, l.key)
	s.size -= len(leases)
	for _, other := range leases {
		if other.sameKey = nil; other != l {
			s.add(other)
		}
	}
}

func (s *leaseSet) all() []*Lease {
	leases := make([]*Lease, 0, s.size)
	for _, l := range s.byKey {
		leases = appendLinked(leases, l)
	}
	return leases
}

func appendLinked(leases []*Lease, first *Lease) []*Lease {
	for l := first; l != nil; l = l.sameKey {
		leases = append(leases, l)
	}
	return leases
}

// sortByKey orders leases so that each batch of them rewrites few pages of the store.
func sortByKey(leases []*Lease) {
	slices.SortFunc(leases, func(a, b *Lease) int { return strings.Compare(a.key, b.key) })
}

// liveLeases returns the leases that have not ended locally.
func (h *Holder) liveLeases() []*Lease {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.leases.all()
}

// leasesOf returns the live leases of keys.
func (h *Holder) leasesOf(keys []string) (leases []*Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, key := range keys {
		leases = appendLinked(leases, h.leases.byKey[key])
	}
	return leases
}
