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
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// This file makes sure that all replicas of a service use the same store. It detects two mistakes:
//
//   - Another store, such as a directory that is not mounted, which would look like a new service. Each store has a
//     random ID in its manifest, leasenode.json. The cluster remembers that ID in the name of a key, the store's
//     "registration": SERVICE/sqlite/STORE_ID/CLUSTER_ID.
//   - An old copy of the right store, which has the same ID. Proxies "stamp" the store when they start and stop: they
//     write a growing number to both the store and the registration. A copy lacks the latest stamp; see stamps.go.

// registration is what the cluster's record of the registration key says.
//
// A stamp is the epoch of a lease on that key. The latest stamp is kept in the record's field ForgottenAtEpoch,
// although no data is forgotten here. That field is borrowed because it survives a restore from a backup, and keeps
// the cluster from deleting ("retiring") the unused key automatically.
type registration struct {
	epoch       uint64 // of the latest lease on the key
	latestStamp uint64 // 0 if there is none
}

func registrationOf(r lease.Record) registration {
	return registration{epoch: r.Epoch, latestStamp: r.ForgottenAtEpoch}
}

func heldRegistration(held *holder.Lease) registration {
	return registration{epoch: held.Epoch(), latestStamp: held.ForgottenAtEpoch()}
}

// exists is false if the store has never been stamped, or if an operator has retired the key.
func (r registration) exists() bool { return r.latestStamp > 0 }

// registerStamp makes the epoch of held the registration's latest stamp. [holder.Lease.Forget] copies the epoch to
// ForgottenAtEpoch.
func registerStamp(ctx context.Context, held *holder.Lease) error { return held.Forget(ctx) }

// Register checks that this is the store of the service, and stamps it. If the service has no store yet, Register
// adopts this one, and creates its manifest as needed. It is safe to retry. If the service uses another store, the
// error is [ErrMissingStore] or [ErrWrongStore].
func (s *Store) Register(ctx context.Context, cluster Cluster) error {
	h, err := newHolder(cluster)
	if err != nil {
		return err
	}
	defer h.Close()

	// h.Run holds a lease while it calls a function. The lease on SERVICE/sqlite/lock keeps two replicas that start
	// together from registering different stores.
	err = h.Run(ctx, s.keyPrefix()+"lock", func(ctx context.Context, _ *holder.Lease) error {
		if err := s.openOrCreate(ctx, cluster); err != nil {
			return err
		}
		return h.Run(ctx, s.registrationKey(), s.stamp)
	})
	if errors.Is(err, ErrMissingStore) || errors.Is(err, ErrWrongStore) {
		return fmt.Errorf(`%w. All replicas must share one store; `+
			`to change it, see "Move or replace a store" in docs/guides/sqlite.md`,
			err)
	}
	return err
}

// keyPrefix returns the prefix of the lock and the registration in the cluster. It cannot collide with a tenant's key,
// SERVICE/KEY, which has only one slash.
func (s *Store) keyPrefix() string { return s.service + "/sqlite/" }

func (s *Store) registrationKey() string { return s.keyPrefix() + s.id + "/" + s.clusterID }

// openOrCreate sets s.id and s.clusterID. It checks the store against the service's registration, or creates the store
// if there is no registration.
func (s *Store) openOrCreate(ctx context.Context, cluster Cluster) error {
	key, found, err := s.findRegistration(ctx, cluster)
	if err != nil {
		return err
	}
	if found { // key ends with STORE_ID/CLUSTER_ID
		s.id, s.clusterID, _ = strings.Cut(strings.TrimPrefix(key, s.keyPrefix()), "/")
		return s.checkManifest(ctx)
	}

	s.id, err = s.create(ctx)
	if err != nil {
		return err
	}
	s.clusterID, err = s.fetchClusterID(ctx, cluster)
	return err
}

func (s *Store) findRegistration(ctx context.Context, cluster Cluster) (key string, found bool, err error) {
	page, err := cluster.List(ctx, lease.ListRequest{Prefix: s.keyPrefix(), PageSize: lease.MaxPageSize})
	if err != nil {
		return "", false, err
	}
	for _, result := range page.Results {
		if registrationOf(result.Record).exists() {
			return result.Record.Key, true, nil
		}
	}
	return "", false, nil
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

// checkRegistration returns [ErrWrongStore] if the service has changed to another store since Register.
func (s *Store) checkRegistration(ctx context.Context, cluster Cluster) error {
	current, err := cluster.Get(ctx, lease.GetRequest{Key: s.registrationKey()})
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
