package wire

import (
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// MemberChangeToProto converts c.
func MemberChangeToProto(c lease.MemberChange) *leasepb.ChangeMemberRequest {
	return &leasepb.ChangeMemberRequest{Action: validUTF8(string(c.Action)), Id: validUTF8(c.ID)}
}

// MemberChangeFromProto converts p, or returns an [*lease.InvalidError].
func MemberChangeFromProto(p *leasepb.ChangeMemberRequest) (lease.MemberChange, error) {
	c := lease.MemberChange{Action: lease.MemberAction(p.GetAction()), ID: p.GetId()}
	return c, protocol.ValidateMemberChange(c)
}
