package ondemand

import (
	"cmp"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/lease"
)

// maxStatusBytes leaves room for messages in the attributes of a membership lease.
const maxStatusBytes = 1024

// Peer is another replica of the service.
type Peer struct {
	// Name identifies the replica. It is random, and has 10 bytes.
	Name string
	// Owner is the owner of its leases.
	Owner string
	// Address is its [Config.Address].
	Address string
	// Status is what it has passed to [Replica.SetStatus].
	Status string
}

// label names p in a message.
func (p Peer) label() string { return cmp.Or(p.Address, p.Owner) }

func peerOf(m group.Member) Peer {
	return Peer{Name: m.Name, Owner: m.Owner, Address: m.Address, Status: m.Status}
}

// Membership is a replica's view of its service.
type Membership struct {
	// Name is the replica's own [Peer.Name].
	Name string
	// Peers are the other replicas, in any order. One that has lost its host remains for up to a TTL. While the cluster
	// is unreachable, the list does not change.
	Peers []Peer
	// Err is nil unless the latest renewal of the replica's membership lease has failed, or is taking over a second.
	Err error
	// Expiries counts how often that lease has expired, and probably the replica's other leases with it.
	Expiries int
}

// Membership returns a snapshot. It does not contact the cluster.
func (r *Replica[T]) Membership() Membership {
	g := r.placer.group
	contact := g.Contact()
	m := Membership{Name: g.Name(), Err: contact.Err(time.Now()), Expiries: contact.Expiries}
	for _, member := range g.Members() {
		if !member.Guest {
			m.Peers = append(m.Peers, peerOf(member))
		}
	}
	return m
}

// SetStatus shows status to the peers, so that replicas can compare their health before they call [Replica.SetMode].
// Each change costs two writes to the cluster, and a replica with a status renews its membership lease every second. It
// does not block. More than 1,024 bytes are a [*lease.InvalidError].
func (r *Replica[T]) SetStatus(status string) error {
	if len(status) > maxStatusBytes {
		return &lease.InvalidError{
			Field:   "status",
			Problem: fmt.Sprintf("has %d bytes", len(status)),
			Limit:   fmt.Sprintf("at most %d bytes", maxStatusBytes),
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if status != r.status {
		r.status = status
		r.placer.group.Publish()
	}
	return nil
}
