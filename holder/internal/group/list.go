package group

import (
	"context"

	"github.com/leasenode/leasenode/lease"
)

// List returns the members of a group without joining it, and the store's time. It also reads released leases, because
// a member releases its own whenever it publishes.
//
// It stops at the guests. Each leaves a record until the cluster retires that, so they can be very many.
func List(ctx context.Context, store lease.Store, prefix string) (members []Member, now lease.Instant, err error) {
	request := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize}
	for {
		page, err := store.List(ctx, request)
		if err != nil {
			return nil, 0, err
		}
		for _, result := range page.Results {
			if result.Record.Key >= prefix+guestMark {
				return members, page.Now, nil
			}
			isLive := result.Remaining > 0 || page.Now.Sub(result.Record.LeaseUntil) <= RepublishGrace
			if m, ok := memberOf(result.Record, prefix); ok && isLive {
				members = append(members, m)
			}
		}
		if page.NextPageToken == "" {
			return members, page.Now, nil
		}
		request.PageToken = page.NextPageToken
	}
}
