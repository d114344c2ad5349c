package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) waitersCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "waiters KEY",
		Short: "Show the wait queue of a key",
		Long: `Show the waiters for a key in grant order, and how long each has waited.

The queue is held in the leader's memory. After a leader change, it refills within seconds
as waiters retry. An ABSENT waiter has no request in flight: it cannot be granted the key,
and loses its position unless it retries.`,
		Example: `  leasenode waiters orders/7
  leasenode waiters orders/7 -o json | jq -r '.waiters[0].owner'`,
		Args: oneKey,
		RunE: a.action(func(ctx context.Context, args []string) error { return a.waiters(ctx, args[0]) }),
	}
}

type waitersJSON struct {
	Key     string       `json:"key"`
	Waiters []waiterJSON `json:"waiters"`
}

type waiterJSON struct {
	Position int    `json:"position"`
	Owner    string `json:"owner"`
	WaitedMS int64  `json:"waited_ms"`
	Absent   bool   `json:"absent"`
}

func (a *app) waiters(ctx context.Context, key string) error {
	req := lease.WaitersRequest{Key: key, PageSize: lease.MaxPageSize}
	if err := protocol.ValidateWaiters(req); err != nil {
		return err
	}
	result := waitersJSON{Key: key, Waiters: []waiterJSON{}}
	rows := [][]string{{"POSITION", "OWNER", "WAITED", "ABSENT"}}
	err := a.withCluster(func(c clusterClient) error {
		for {
			page, err := readPage(ctx, a, c.Waiters, req)
			if err != nil {
				return &readError{err}
			}
			for _, w := range page.Waiters {
				result.Waiters = append(result.Waiters, waiterJSON{
					Position: w.Position,
					Owner:    w.Owner,
					WaitedMS: w.Waited.Milliseconds(),
					Absent:   w.Absent,
				})
				rows = append(rows, waiterRow(w))
			}
			req.Skip += len(page.Waiters)
			if len(page.Waiters) == 0 || req.Skip >= page.Total {
				return nil
			}
		}
	})
	if err != nil {
		return err
	}

	return a.show(result, func(w io.Writer) {
		if len(result.Waiters) == 0 {
			fmt.Fprintf(w, "no waiters for %s\n", quote.Cell(key))
			return
		}
		writeColumns(w, rows)
	})
}

func waiterRow(w lease.Waiter) []string {
	absent := "-"
	if w.Absent {
		absent = "yes"
	}
	return []string{
		strconv.Itoa(w.Position),
		quote.Cell(w.Owner),
		roundedDuration(w.Waited.Truncate(time.Millisecond)),
		absent,
	}
}
