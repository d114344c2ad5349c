// Package roster reads the replicas of a service from their membership leases, and says which of them leads.
//
// The replicas write those leases with package group in holder/internal. This package is outside holder so that a node
// can give the web UI the same answer as "leasenode service status". Start with [List].
//
// The results are for operators. They can be stale, so exclusion must not depend on them.
package roster

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

const (
	// Prefix begins the keys of all membership leases.
	Prefix = "replicas/"
	// ReportAttribute is the attribute with a member's [Report].
	ReportAttribute = "report"
	// NameBytes is the length of a member's name. Its key is its service's prefix followed by that name.
	NameBytes = 10
	// GuestMark begins the name of a guest, and sorts after every other name.
	GuestMark = "~"
	// RepublishGrace is how long a member that has released its lease has to acquire it again.
	RepublishGrace = 2 * time.Second
)

// PrefixOf returns the prefix of a service's membership leases.
func PrefixOf(service string) string { return Prefix + service + "/" }

// Report is what a member says about itself.
type Report struct {
	Address string `json:"address,omitempty"`
	// Keys counts the tenants that the member owns or is about to get.
	Keys int `json:"keys"`
	// Accepting means that the member takes more tenants.
	Accepting bool `json:"accepting"`
	// Suspect means that the member's latest tenants have failed, so the others send it more only as a trial.
	Suspect bool `json:"suspect,omitempty"`
	// Draining means that the member is about to leave, so its address may stop responding.
	Draining bool `json:"draining,omitempty"`
	// Priority makes members with a lower one give their listed keys to this one, unless it is Failing.
	Priority int  `json:"priority,omitempty"`
	Failing  bool `json:"failing,omitempty"`
	// Status is defined by the member's program.
	Status string `json:"status,omitempty"`
	// Guest means that the member is a command, and no replica.
	Guest bool `json:"guest,omitempty"`

	// The members do not read the remaining fields, which are for operators.

	// OnlyKey is the member's listed key, if it has exactly one. Its owner is the service's leader.
	OnlyKey  string   `json:"only_key,omitempty"`
	Failback Failback `json:"failback,omitzero"`
}

// Failback is when a member will offer its listed keys to the member named To, by the store's clock.
type Failback struct {
	To string        `json:"to"`
	At lease.Instant `json:"at"`
}

// Member is a replica or a guest.
type Member struct {
	Name  string
	Owner string
	Report
}

// MemberOf returns the member that r announces, if any. The key of r must begin with prefix.
func MemberOf(r lease.Record, prefix string) (m Member, ok bool) {
	m = Member{Name: r.Key[len(prefix):], Owner: r.Owner}
	err := json.Unmarshal([]byte(r.Attributes[ReportAttribute]), &m.Report)
	return m, err == nil && len(m.Name) == NameBytes
}

// Reader is the part of [lease.Store] that this package uses.
type Reader interface {
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
	List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error)
}

// List returns the replicas of a service, and the store's time. It also reads released leases, because a member releases
// its own whenever it publishes.
//
// It stops at the guests. Each leaves a record until the cluster retires that, so they can be very many.
func List(ctx context.Context, store Reader, service string) (members []Member, now lease.Instant, err error) {
	prefix := PrefixOf(service)
	request := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize}
	for {
		page, err := store.List(ctx, request)
		if err != nil {
			return nil, 0, fmt.Errorf("list the replicas of %q: %w", service, err)
		}
		for _, result := range page.Results {
			if result.Record.Key >= prefix+GuestMark {
				return members, page.Now, nil
			}
			isLive := result.Remaining > 0 || page.Now.Sub(result.Record.LeaseUntil) <= RepublishGrace
			if m, ok := MemberOf(result.Record, prefix); ok && isLive {
				members = append(members, m)
			}
		}
		if page.NextPageToken == "" {
			return members, page.Now, nil
		}
		request.PageToken = page.NextPageToken
	}
}

// Leaders returns the keys that are some member's only listed key, by their owner.
func Leaders(ctx context.Context, store Reader, members []Member) (map[string]string, error) {
	leaders, read := map[string]string{}, map[string]bool{"": true}
	for _, m := range members {
		if read[m.OnlyKey] {
			continue
		}
		read[m.OnlyKey] = true
		current, err := store.Get(ctx, lease.GetRequest{Key: m.OnlyKey})
		if err != nil {
			return nil, fmt.Errorf("read %q: %w", m.OnlyKey, err)
		}
		if current.Remaining > 0 {
			leaders[current.Record.Owner] = m.OnlyKey
		}
	}
	return leaders, nil
}
