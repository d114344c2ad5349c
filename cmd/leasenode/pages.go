package main

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// readPage reads one page of any listing, within --timeout. It waits out a rate quota, because the earlier requests of
// the command may have used that up, and would do so again in a rerun.
func readPage[Request, Page any](
	ctx context.Context,
	a *app,
	read func(context.Context, Request) (Page, error),
	req Request,
) (Page, error) {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	for {
		page, err := read(ctx, req)
		delay := protocol.RetryAfter(err)
		if delay == 0 {
			return page, err
		}
		select {
		case <-ctx.Done():
			return page, err
		case <-time.After(delay):
		}
	}
}

// pagedClient applies [readPage] to the listings of another package.
type pagedClient struct {
	clusterClient
	app *app
}

func (c pagedClient) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	return readPage(ctx, c.app, c.clusterClient.List, req)
}
