package shards

import (
	"maps"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// members tracks the held membership leases from a watch.
type members struct {
	prefix string
	// live maps member names to key set IDs. It is nil until the first listing completes, and keeps
	// its previous value during later listings.
	live map[string]string
	// listed accumulates the listing in progress.
	listed map[string]lease.Record
}

// apply processes an update and reports whether the membership changed.
func (m *members) apply(u lease.WatchUpdate) bool {
	before := maps.Clone(m.live)
	m.applyListing(u)
	for _, e := range u.Events {
		switch name := m.name(e.Record); {
		case m.live == nil:
		case e.Record.ExpiredAt(e.At): // released, expired, evicted immediately, retired or restored
			delete(m.live, name)
		default:
			m.live[name] = e.Record.Attributes[keysAttribute]
		}
	}
	return !maps.Equal(before, m.live) || before == nil && m.live != nil
}

// applyListing processes the part of an update that belongs to a listing.
func (m *members) applyListing(u lease.WatchUpdate) {
	if u.Reset {
		m.listed = map[string]lease.Record{}
	}
	for _, r := range u.Records {
		m.listed[m.name(r)] = r
	}
	if !u.Synced {
		return
	}
	m.live = map[string]string{}
	for name, r := range m.listed {
		if r.Session != 0 || !r.ExpiredAt(u.Now) { // else it ended during the listing, and no event follows
			m.live[name] = r.Attributes[keysAttribute]
		}
	}
	m.listed = nil
}

func (m *members) name(r lease.Record) string { return strings.TrimPrefix(r.Key, m.prefix) }

// split returns the members with the given key set ID and those with another, unsorted.
func (m *members) split(id string) (same, other []string) {
	for name, set := range m.live {
		if set == id {
			same = append(same, name)
		} else {
			other = append(other, name)
		}
	}
	return same, other
}
