package api

import (
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
)

// This file says which permission each request needs. The [authorizer] checks that against the policy.

// requirementOf returns the permission that a request requires.
func requirementOf(request any) access.Requirement {
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		return requirementToHold(r)
	case *leasepb.RenewRequest:
		return requirementToHold(r)
	case *leasepb.ReleaseRequest:
		return requirementToHold(r)
	case *leasepb.OpenSessionRequest:
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.RenewSessionRequest: // the leader checks its keys; see [leaseServer.applyPolicy]
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.SessionsRequest:
		return access.Requirement{Permission: access.Read, Prefix: true} // the empty prefix: all keys
	case *leasepb.ForgetRequest:
		return access.Requirement{Permission: access.Forget, Key: r.GetKey(), Owner: r.GetOwner(), Epoch: r.GetEpoch()}
	case *leasepb.GetRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetKey()}
	case *leasepb.WaitersRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetKey()}
	case *leasepb.HistoryRequest:
		if len(r.GetKey()) > 0 {
			return access.Requirement{Permission: access.Read, Key: r.GetKey()}
		}
		return access.Requirement{Permission: access.Read, Key: r.GetPrefix(), Prefix: true}
	case *leasepb.ListRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetPrefix(), Prefix: true}
	case *leasepb.EvictRequest:
		return access.Requirement{Permission: access.Evict, Key: r.GetKey(), Epoch: r.GetEpoch()}
	case *leasepb.RetireRequest:
		return access.Requirement{Permission: access.Evict}
	case *leasepb.StatusRequest, *leasepb.GetSettingsRequest:
		return access.Requirement{} // any authenticated client
	default: // cluster changes, and any request type not listed here
		return access.Requirement{Permission: access.Admin}
	}
}

// holdingRequest is a request that names a key and an owner.
type holdingRequest interface {
	GetKey() string
	GetOwner() string
}

// requirementToHold returns the requirement to hold the key of r as its owner.
func requirementToHold(r holdingRequest) access.Requirement {
	n := access.Requirement{Permission: access.Hold, Key: r.GetKey(), Owner: r.GetOwner()}
	if granted, ok := r.(interface{ GetEpoch() uint64 }); ok {
		n.Epoch = granted.GetEpoch()
	}
	return n
}
