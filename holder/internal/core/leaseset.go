package core

// leaseSet is a set of leases, indexed by key. A key has several, linked through Lease.sameKey, if it
// is granted again before the holder learns that the earlier lease has ended.
type leaseSet map[string]*Lease

func (s leaseSet) add(l *Lease) {
	l.sameKey = s[l.Key]
	s[l.Key] = l
}

// remove unlinks l, if it is in the set. It takes constant time if leases are removed in the order in
// which [leaseSet.all] returns them.
func (s leaseSet) remove(l *Lease) {
	first := s[l.Key]
	// link points to the pointer that leads to the current lease: first, or the previous lease's sameKey.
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
