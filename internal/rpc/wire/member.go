package wire

import (
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// memberActions maps wire values to actions.
func memberActions() map[leasepb.MemberAction]lease.MemberAction {
	return map[leasepb.MemberAction]lease.MemberAction{
		leasepb.MemberAction_MEMBER_ACTION_ADD:      lease.MemberAdd,
		leasepb.MemberAction_MEMBER_ACTION_PROMOTE:  lease.MemberPromote,
		leasepb.MemberAction_MEMBER_ACTION_DEMOTE:   lease.MemberDemote,
		leasepb.MemberAction_MEMBER_ACTION_REMOVE:   lease.MemberRemove,
		leasepb.MemberAction_MEMBER_ACTION_REPLACE:  lease.MemberReplace,
		leasepb.MemberAction_MEMBER_ACTION_TRANSFER: lease.MemberTransfer,
	}
}

// MemberChangeToProto converts c.
func MemberChangeToProto(c lease.MemberChange) *leasepb.ChangeMemberRequest {
	p := &leasepb.ChangeMemberRequest{Id: c.ID}
	for action, name := range memberActions() {
		if name == c.Action {
			p.Action = action
		}
	}
	return p
}

// MemberChangeFromProto converts p, or returns an [*lease.InvalidError].
func MemberChangeFromProto(p *leasepb.ChangeMemberRequest) (lease.MemberChange, error) {
	c := lease.MemberChange{Action: memberActions()[p.GetAction()], ID: p.GetId()}
	return c, c.Validate()
}
