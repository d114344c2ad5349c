package raftnet

import "github.com/leasenode/leasenode/lease"

// Waiters returns a page of the waiters for a key, if this node is the leader. The request must be
// valid and set a page size. Each page is a consistent view and needs no log entry. Call
// [Node.ConfirmLeadership] to rule out a stale leader.
func (n *Node) Waiters(req lease.WaitersRequest) (lease.WaitersPage, error) {
	if !n.IsLeader() {
		return lease.WaitersPage{}, n.notLeader()
	}
	return n.waits.waiters(req), nil
}

func (qs *waitQueues) waiters(req lease.WaitersRequest) lease.WaitersPage {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	q := qs.keys[req.Key]
	if q == nil {
		return lease.WaitersPage{}
	}
	page := lease.WaitersPage{Total: len(q.order)}
	now, first := qs.now(), min(req.Skip, len(q.order))
	for i, w := range q.order[first:min(first+req.PageSize, len(q.order))] {
		page.Waiters = append(page.Waiters, lease.Waiter{
			Position: first + i + 1, Owner: w.name.owner, Waited: now - w.since, Absent: w.newest() == nil,
		})
	}
	return page
}
