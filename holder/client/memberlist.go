package client

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
)

// maxLearned limits the discovered addresses. It exceeds the size of any cluster.
const maxLearned = 16

// memberList has the addresses of the cluster's nodes. The client starts with the "endpoints" that it was given, and
// discovers the other members by asking the cluster periodically. The mutex of conns guards the list.
type memberList struct {
	// addrs lists the endpoints and the discovered addresses, and is nil before discovery. It is copy-on-write.
	addrs []string
	// addrByID has the last known address of each member.
	addrByID map[string]string
	// postponedAt is the time of the latest postponeRefresh.
	postponedAt time.Time
}

// postponeRefresh makes the next refresh due after membersInterval.
func (l *memberList) postponeRefresh() { l.postponedAt = time.Now() }

func (l *memberList) isRefreshDue() bool { return time.Since(l.postponedAt) >= membersInterval }

// replace sets the list to the endpoints and up to maxLearned addresses of members.
func (l *memberList) replace(endpoints []string, members []*leasepb.Member) {
	byID := map[string]string{}
	known := slices.Clone(endpoints)
	for _, m := range members {
		addr := m.GetApiAddr()
		if addr == "" { // it is down; keep its last address
			addr = l.addrByID[m.GetId()]
		}
		byID[m.GetId()] = addr
		if addr != "" && !slices.Contains(known, addr) && len(known) < len(endpoints)+maxLearned {
			known = append(known, addr)
		}
	}

	l.addrByID = byID
	l.addrs = known
}

// isOwnAddress reports whether exactly one member advertises addr, which is then no load balancer.
func (l *memberList) isOwnAddress(addr string) bool {
	members := 0
	for _, advertised := range l.addrByID {
		if advertised == addr {
			members++
		}
	}
	return members == 1
}

// moveToBack makes the address of a member the last choice.
func (l *memberList) moveToBack(id string) {
	if i := slices.Index(l.addrs, l.addrByID[id]); i >= 0 {
		l.addrs = slices.Concat(l.addrs[:i], l.addrs[i+1:], l.addrs[i:i+1])
	}
}
