package sim

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy"
)

// A log entry costs each node a sync and a block of 4 KiB, so an idle cluster must need few, however many holders it has.
func TestIdleHoldersShareLogEntries(t *testing.T) {
	t.Parallel()
	const holders, period = 40, 10 * time.Second
	defaults := proxy.DefaultConfig()
	for name, c := range map[string]struct {
		start            func(s *scenario, c *client.Client, key string) (stop func())
		entriesPerSecond float64
	}{
		"proxies":              {idleProxy(defaults.Holder(), true), 10},
		"proxies without keys": {idleProxy(defaults.Holder(), false), 10},
		"libraries":            {idleLibrary(holder.Config{}), 3},
		"frequent renewals":    {idleLibrary(holder.Config{RenewInterval: holder.DefaultTTL / 20}), 10},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, oneNode, noSetup, func(s *scenario) {
				t := s.t
				store, err := s.Client()
				require.NoError(t, err)
				defer store.Close()
				for i := range holders {
					stop := c.start(s, store, fmt.Sprint("k", i))
					defer stop()
					time.Sleep(rand.N(200 * time.Millisecond))
				}
				time.Sleep(holder.DefaultTTL) // all leases are attached to their sessions

				before := s.status(n1).Members[0].AppliedIndex
				time.Sleep(period)
				rate := float64(s.status(n1).Members[0].AppliedIndex-before) / period.Seconds()
				t.Logf("%.1f entries a second", rate)
				require.LessOrEqual(t, rate, c.entriesPerSecond)
				held, err := listAll(t.Context(), store, lease.ListRequest{Selection: lease.HeldOnly})
				require.NoError(t, err)
				require.GreaterOrEqual(t, len(held), holders)
				for _, record := range held {
					require.NotZero(t, record.Session, record.Key)
				}
			})
		})
	}
}

func idleLibrary(config holder.Config) func(*scenario, *client.Client, string) func() {
	config.Logger = slog.New(slog.DiscardHandler)
	return func(s *scenario, c *client.Client, key string) func() {
		config.Clock = lease.NewSystemClock()
		h, err := holder.New(c, config)
		require.NoError(s.t, err)
		_, err = h.Acquire(s.t.Context(), key)
		require.NoError(s.t, err)
		return h.Close
	}
}

// idleProxy starts what a proxy has of package ondemand: a replica with a status, and perhaps with a key.
func idleProxy(config holder.Config, hasKey bool) func(*scenario, *client.Client, string) func() {
	config.Logger = slog.New(slog.DiscardHandler)
	return func(s *scenario, c *client.Client, key string) func() {
		config.Clock = lease.NewSystemClock()
		r, err := ondemand.New(c, ondemand.Config[struct{}]{Service: key, Address: key, Holder: config})
		require.NoError(s.t, err)
		require.NoError(s.t, r.SetStatus("healthy"))
		if hasKey {
			route, err := r.Resolve(s.t.Context(), key)
			require.NoError(s.t, err)
			route.Done()
		}
		return func() { _ = r.Shutdown(s.t.Context()) }
	}
}
