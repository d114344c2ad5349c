package wire

import (
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file converts the messages of a watch, which streams the changes of some keys as events. A position
// marks a place in that stream. A request either resumes after a position (After), or begins with a listing of
// the current records (Sync), or does neither and starts at the present.

// WatchToProto converts r, which the caller has validated.
func WatchToProto(r lease.WatchRequest) *leasepb.WatchRequest {
	return &leasepb.WatchRequest{
		Key:      r.Key,
		Prefix:   r.Prefix,
		Renewals: r.Renewals,
		After:    positionToProto(r.After),
		Sync:     r.Sync,
		HeldOnly: r.Selection == lease.HeldOnly,
	}
}

// WatchFromProto is the inverse of [WatchToProto]. It returns an [*lease.InvalidError] for an
// invalid request, but does not check whether the position exists.
func WatchFromProto(p *leasepb.WatchRequest) (lease.WatchRequest, error) {
	after, err := positionFromProto(p.GetAfter())
	if err != nil {
		return lease.WatchRequest{}, err
	}

	r := lease.WatchRequest{
		Key:      p.GetKey(),
		Prefix:   p.GetPrefix(),
		Renewals: p.GetRenewals(),
		After:    after,
		Sync:     p.GetSync(),
	}
	if p.GetHeldOnly() {
		r.Selection = lease.HeldOnly
	}
	if p.GetAfter() != "" && r.Sync {
		return lease.WatchRequest{}, &lease.InvalidError{
			Field:   "sync",
			Problem: "is set together with after",
			Limit:   "unset when resuming",
		}
	}
	return r, protocol.ValidateWatch(r)
}

// positionToProto converts p; "" for the zero position.
func positionToProto(p lease.Position) string {
	if p == (lease.Position{}) {
		return ""
	}
	return validUTF8(p.String())
}

// positionFromProto is the inverse of [positionToProto].
func positionFromProto(text string) (lease.Position, error) {
	if text == "" {
		return lease.Position{}, nil
	}
	return lease.ParsePosition(text)
}

// UpdateToProto converts u, except for Reset, which tells the receiver that a new listing begins. A gRPC client
// needs no such flag, because it gets a listing only when it starts a watch with Sync.
func UpdateToProto(u lease.WatchUpdate) *leasepb.WatchResponse {
	p := &leasepb.WatchResponse{Synced: u.Synced, Position: positionToProto(u.Position), NowMs: float64(u.Now.Millis())}
	if len(u.Events) > 0 {
		p.Events = make([]*leasepb.WatchEvent, len(u.Events))
	}

	for i, e := range u.Events {
		p.Events[i] = &leasepb.WatchEvent{
			Event:    e.Kind.String(),
			Record:   RecordToProto(e.Record),
			Index:    e.Index,
			AtMs:     float64(e.At.Millis()),
			WallTime: wallToProto(e.Wall),
			By:       e.By,
		}
	}

	for _, r := range u.Records {
		p.Records = append(p.Records, RecordToProto(r))
	}
	return p
}

// UpdateFromProto is the inverse of [UpdateToProto]. An unknown event kind becomes the zero kind. A
// malformed update is an error without a code.
func UpdateFromProto(p *leasepb.WatchResponse) (lease.WatchUpdate, error) {
	u, err := updateFromProto(p)
	if err != nil {
		return lease.WatchUpdate{}, fmt.Errorf("malformed update: %w", err)
	}
	return u, nil
}

func updateFromProto(p *leasepb.WatchResponse) (u lease.WatchUpdate, err error) {
	u.Synced = p.GetSynced()
	u.Position, err = positionFromProto(p.GetPosition())
	if err != nil {
		return u, fmt.Errorf("the position is %.80q", p.GetPosition())
	}

	u.Now, err = instantFromProto("now_ms", p.GetNowMs())
	if err != nil {
		return u, err
	}

	for _, r := range p.GetRecords() {
		record, err := RecordFromProto(r)
		if err != nil {
			return u, err
		}
		u.Records = append(u.Records, record)
	}

	for _, e := range p.GetEvents() {
		event := lease.Event{Index: e.GetIndex(), Wall: wallFromProto(e.GetWallTime()), By: e.GetBy()}
		event.Kind, _ = protocol.ParseEventKind(e.GetEvent())
		event.Record, err = RecordFromProto(e.GetRecord())
		if err != nil {
			return u, err
		}
		event.At, err = instantFromProto("at_ms", e.GetAtMs())
		if err != nil {
			return u, err
		}
		u.Events = append(u.Events, event)
	}
	return u, nil
}
