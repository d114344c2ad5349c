package main

import (
	"context"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) sessionsCommand() *cobra.Command {
	var read readFlags
	cmd := &cobra.Command{
		Use:   "sessions",
		Short: "List the sessions of holders",
		Long: `List the unexpired sessions, oldest first. A holder renews one session instead of each of
its leases. A lease joins the session at its first automatic renewal.

To see a holder's keys, run "leasenode list --owner". To revoke them, run
"leasenode evict --owner". With an access policy, IDENTITY is the client that opened the
session, and this command needs the read permission on all keys.`,
		Example: `  leasenode sessions
  leasenode sessions -o json | jq '.sessions[] | select(.owner == "worker-1")'`,
		Args: noArguments,
	}
	read.define(cmd)
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		return a.sessions(ctx, lease.SessionsRequest{PageSize: lease.MaxPageSize, Consistency: read.consistency()})
	})
	return cmd
}

type sessionJSON struct {
	Session     lease.SessionID `json:"session"`
	Owner       string          `json:"owner"`
	Identity    string          `json:"identity,omitempty"`
	Leases      uint64          `json:"leases"`
	TTLMS       int64           `json:"ttl_ms"`
	UntilMS     int64           `json:"until_ms"`
	RemainingMS int64           `json:"remaining_ms"`
}

func (a *app) sessions(ctx context.Context, req lease.SessionsRequest) error {
	out := listing{
		app:    a,
		field:  "sessions",
		header: []string{"SESSION", "OWNER", "LEASES", "TTL", "LEFT", "IDENTITY"},
		empty:  "no sessions",
	}
	return a.withCluster(func(c clusterClient) error {
		for {
			page, err := readPage(ctx, a, c.Sessions, req)
			if err != nil {
				return out.abort(&readError{err})
			}
			for _, s := range page.Sessions {
				left := max(0, s.Until.Sub(page.Now))
				if err := out.add(sessionOf(s, left), func() []string { return sessionRow(s, left) }); err != nil {
					return err
				}
			}
			if page.Next == 0 {
				return out.end()
			}
			req.After = page.Next
		}
	})
}

func sessionOf(s lease.Session, left time.Duration) sessionJSON {
	return sessionJSON{
		Session:     s.ID,
		Owner:       s.Owner,
		Identity:    s.Identity,
		Leases:      s.Leases,
		TTLMS:       s.TTL.Milliseconds(),
		UntilMS:     s.Until.Millis(),
		RemainingMS: left.Milliseconds(),
	}
}

func sessionRow(s lease.Session, left time.Duration) []string {
	identity := "-"
	if s.Identity != "" {
		identity = quote.Cell(s.Identity)
	}
	return []string{
		sessionText(s.ID),
		quote.Cell(s.Owner),
		strconv.FormatUint(s.Leases, 10),
		roundedDuration(s.TTL),
		roundedDuration(left),
		identity,
	}
}

// heldSession returns the session of a lease, or 0 if the key is free: its record may still name one.
func heldSession(result lease.Result) lease.SessionID {
	if result.Remaining == 0 {
		return 0
	}
	return result.Record.Session
}

func sessionText(id lease.SessionID) string {
	if id == 0 {
		return "-"
	}
	return strconv.FormatUint(uint64(id), 10)
}
