package tenantdb

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
	"github.com/leasenode/leasenode/lease"
)

// This file makes sure that all replicas of a service use the same store. Without it, a directory that is not
// mounted would look like a new service, and yesterday's copy of the store like the store itself.
//
// To recognize another store, each has a random ID in its manifest. The cluster remembers that ID in the name of a
// key, called the "record": SERVICE/sqlite/STORE_ID/CLUSTER_ID.
//
// A copy has the same ID, and is recognized by its lack of the latest stamp; see [Store.Stamp].

// registration is the cluster's record of a store.
//
// The latest stamp is stored as the key's ForgottenAtEpoch. For a tenant, that marks data as erased. Here it is merely
// a number that survives a restore from a backup, and keeps the cluster from retiring the unused key automatically.
type registration struct {
	epoch       uint64
	latestStamp uint64
}

func registrationOf(r lease.Record) registration {
	return registration{epoch: r.Epoch, latestStamp: r.ForgottenAtEpoch}
}

func heldRegistration(held *holder.Lease) registration {
	return registration{epoch: held.Epoch(), latestStamp: held.ForgottenAtEpoch()}
}

// exists is false if the store has never been stamped, or if an operator has retired the key.
func (r registration) exists() bool { return r.latestStamp > 0 }

// recordStamp makes the epoch of held the registration's latest stamp.
func recordStamp(ctx context.Context, held *holder.Lease) error { return held.Forget(ctx) }

// Register checks that this is the store of the service, and stamps it. If the service has never had one, it creates
// the store as needed. It is safe to retry. If the service uses another store, the error is [ErrMissingStore] or
// [ErrWrongStore].
func (s *Store) Register(ctx context.Context, cluster Cluster) error {
	h, err := newHolder(cluster)
	if err != nil {
		return err
	}
	defer h.Close()

	// h.Run holds a lease while it calls a function. The lease on SERVICE/sqlite/lock keeps two replicas that start
	// together from registering different stores.
	err = h.Run(ctx, s.keyPrefix()+"lock", func(ctx context.Context, _ *holder.Lease) error {
		if err := s.loadIDs(ctx, cluster); err != nil {
			return err
		}
		return h.Run(ctx, s.recordKey(), s.stamp)
	})
	if errors.Is(err, ErrMissingStore) || errors.Is(err, ErrWrongStore) {
		return fmt.Errorf(`%w. All replicas must share one store; `+
			`to change it, see "Move or replace a store" in docs/guides/sqlite.md`,
			err)
	}
	return err
}

// keyPrefix returns the prefix of the store's own keys. No tenant's key has it, because those have only one slash.
func (s *Store) keyPrefix() string { return s.service + "/sqlite/" }

func (s *Store) recordKey() string { return s.keyPrefix() + s.id + "/" + s.cluster }

// loadIDs sets s.id and s.cluster. If the service has a record, they come from its name, and the store must match.
// Otherwise this is the first registration, and they come from the store and the cluster themselves.
func (s *Store) loadIDs(ctx context.Context, cluster Cluster) error {
	page, err := cluster.List(ctx, lease.ListRequest{Prefix: s.keyPrefix(), PageSize: lease.MaxPageSize})
	if err != nil {
		return err
	}
	for _, result := range page.Results {
		if registrationOf(result.Record).exists() {
			s.id, s.cluster, _ = strings.Cut(strings.TrimPrefix(result.Record.Key, s.keyPrefix()), "/")
			return s.checkManifest(ctx)
		}
	}

	s.id, err = s.create(ctx)
	if err != nil {
		return err
	}
	s.cluster, err = s.fetchClusterID(ctx, cluster)
	return err
}

// fetchClusterID reads the cluster's ID from the first update of a watch.
func (s *Store) fetchClusterID(ctx context.Context, cluster Cluster) (string, error) {
	for update, err := range cluster.Watch(ctx, lease.WatchRequest{Prefix: s.keyPrefix()}) {
		return update.Position.ClusterID, err
	}
	return "", cmp.Or(context.Cause(ctx), lease.ErrUnavailable)
}

// create gives the store a manifest unless it has one, and returns its ID.
func (s *Store) create(ctx context.Context) (id string, err error) {
	m, err := s.readManifest(ctx)
	if errors.Is(err, ErrMissingStore) {
		m = manifest{Format: format, Service: s.service, ID: rand.Text()}
		content, _ := json.Marshal(m)
		err = s.putBytes(ctx, objects.Manifest, append(content, '\n'))
	}
	return m.ID, err
}

// checkRecord returns [ErrWrongStore] if the service has changed to another store since Register.
func (s *Store) checkRecord(ctx context.Context, cluster Cluster) error {
	current, err := cluster.Get(ctx, lease.GetRequest{Key: s.recordKey()})
	if err != nil {
		return err
	}
	registered := registrationOf(current.Record)
	if !registered.exists() {
		return s.retiredError()
	}
	_, err = s.checkStamps(ctx, registered)
	return err
}

func (s *Store) retiredError() error {
	return fmt.Errorf("the cluster no longer has a record of %s: %w", s.url, ErrWrongStore)
}

func newHolder(cluster Cluster) (*holder.Holder, error) {
	return holder.New(cluster, holder.Config{Logger: slog.New(slog.DiscardHandler)})
}

// changesRecord reports whether e affects the cluster's record of the store. [Manager.watchLoop] then signals
// m.recordChanged.
func (m *Manager) changesRecord(e lease.Event) bool {
	return (e.Kind == lease.Forgotten || e.Kind == lease.Retired) && e.Record.Key == m.config.Store.recordKey()
}

// checkStoreLoop checks the store whenever its record changes. If the service has moved to another store,
// it stops the manager, because no successor would see its uploads.
func (m *Manager) checkStoreLoop(ctx context.Context) {
	for await(ctx, m.recordChanged) {
		err := m.config.Store.checkRecord(ctx, m.config.Cluster)
		if errors.Is(err, ErrWrongStore) {
			m.stop(err)
		} else if err != nil {
			// The check could not be made. Keep trying, because an outage of this store is just when an operator
			// would move the service to another.
			sleep(ctx, maxRetryDelay)
			wakeup.Signal(m.recordChanged)
		}
	}
}
