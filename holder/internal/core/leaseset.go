package core

// leaseSet is a set of leases, indexed by key.
//
// A key usually has one lease. It has several if it is granted again before the holder learns that the earlier lease
// has ended. So each value is the head of a list, newest first, that is linked through Lease.sameKey.
type leaseSet map[string]*Lease

func (s leaseSet) add(l *Lease) {
	l.sameKey = s[l.Key]
	s[l.Key] = l
}

// remove unlinks l, if it is in the set. It takes constant time if leases are removed in the order in
// which [leaseSet.all] returns them.
func (s leaseSet) remove(l *Lease) {
	first := s[l.Key]
	// link is the address of the pointer to the lease being examined: of first, and then of each lease's sameKey.
	// Assigning to *link thus unlinks that lease, whether or not it is the head.
	for link := &first; *link != nil; link = &(*link).sameKey {
		if *link == l {
			*link = l.sameKey
			l.sameKey = nil
			break
		}
	}
	if first == nil {
		delete(s, l.Key)
	} else {
		s[l.Key] = first
	}
}

func (s leaseSet) of(key string) []*Lease { return appendLinked(nil, s[key]) }

func (s leaseSet) all() []*Lease {
	leases := make([]*Lease, 0, len(s))
	for _, l := range s {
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
