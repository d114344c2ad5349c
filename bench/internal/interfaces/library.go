package interfaces

import (
	"context"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// goName is the name of the driver with which the others are compared.
const goName = "Go"

// openGo drives the Go client, in this process.
func openGo(addrs []string) (*driver, error) {
	c, err := client.Dial(addrs)
	if err != nil {
		return nil, err
	}
	w := &writer{
		acquire: func(ctx context.Context, key string) (uint64, error) {
			result, err := c.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: ttl})
			return result.Record.Epoch, err
		},
		renew: func(ctx context.Context, key string, epoch uint64) error {
			_, err := c.Renew(ctx, lease.RenewRequest{Key: key, Owner: owner, Epoch: epoch, TTL: ttl})
			return err
		},
	}
	return &driver{name: goName, cpu: proc.OwnCPU, close: c.Close, calls: map[operation]call{
		acquire: w.acquireAll,
		renew:   w.renewAll,
		list: paged(func(ctx context.Context, prefix, token string) (int, string, error) {
			page, err := c.List(ctx, lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize, PageToken: token})
			return len(page.Results), page.NextPageToken, err
		}),
		history: paged(func(ctx context.Context, prefix, token string) (int, string, error) {
			page, err := c.History(ctx, lease.HistoryRequest{Prefix: prefix, PageSize: lease.MaxPageSize, PageToken: token})
			return len(page.Entries), page.NextPageToken, err
		}),
		watch: func(ctx context.Context, j job) (n int, _ error) {
			for update, err := range c.Watch(ctx, lease.WatchRequest{Prefix: j.prefix, Sync: true}) {
				n += len(update.Records)
				if err != nil || update.Synced {
					return n, err
				}
			}
			return n, ctx.Err()
		},
	}}, nil
}
