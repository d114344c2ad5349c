package tenantdb

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	// standbyInterval is how far a standby's copy lags. Each refresh lists the tenant's directory once.
	standbyInterval = 5 * time.Second
	// The interval doubles after each failure, up to maxStandbyInterval, because an attempt can download the whole
	// database.
	maxStandbyInterval = 5 * time.Minute
	// standbyManifestInterval replaces bindingInterval for a standby. It uploads nothing, and its listings show
	// whether the store works.
	standbyManifestInterval = 30 * time.Second
)

// Standby keeps a current copy of the database of key whenever that is not open here, until ctx ends. So
// [Manager.Open] has only the latest changes left to download. It is for a service that has no other key.
func (m *Manager) Standby(ctx context.Context, key string) {
	m.standby.Store(true)
	t := m.config.Store.tenant(key)
	warnings := rate.Sometimes{Interval: warningInterval}
	for interval := time.Duration(0); sleep(ctx, interval); {
		refreshing, cancel := context.WithCancel(m.untilNextAbandon())
		unbind := context.AfterFunc(ctx, cancel)
		err := m.prefetch(refreshing, refreshing, t)
		unbind()
		cancel()

		failedBefore := m.standbyFails.Swap(err != nil)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			interval = min(2*max(interval, standbyInterval), maxStandbyInterval)
			m.config.Metrics.standbyFailing.Set(1)
			warnings.Do(func() {
				m.config.Log.Warn("cannot keep a copy of the database, so a takeover will be slower, or fail",
					"key", key, "error", err)
			})
		default:
			interval = standbyInterval
			m.config.Metrics.standbyFailing.Set(0)
			if failedBefore {
				m.config.Log.Info("the copy of the database is current again", "key", key)
			}
		}
	}
}

// checkManifest is [Store.checkManifest], except that a standby reads the manifest less often.
func (m *Manager) checkManifest(ctx context.Context) error {
	store := m.config.Store
	isListing := m.standby.Load() && !m.standbyFails.Load() && len(m.databases()) == 0
	if isListing && store.bound.clock.Monotonic() < time.Duration(store.bound.confirmedAt.Load())+standbyManifestInterval {
		return nil
	}
	return store.checkManifest(ctx)
}
