package tenantdb

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
	"github.com/leasenode/leasenode/lease"
)

// This file makes sure that all replicas of a service use the same store. Without it, a directory that is not
// mounted would look like a new service, and yesterday's copy of the store like the store itself.
//
// To recognize another store, each has a random ID in its manifest. The cluster remembers that ID in the name of a
// key, called the "record": SERVICE/sqlite/STORE_ID/CLUSTER_ID.
//
// A copy has the same ID, so proxies also "stamp" the store when they start and stop. For example, a proxy acquires
// the record, and gets epoch 7. It stores the empty object stamps/7, and then calls [holder.Lease.Forget], which raises
// the record's "floor" (ForgottenAtEpoch) to 7. A copy from before that has stamps only up to 6, which is below the
// floor, and is rejected.
//
// For a tenant, the floor marks data as erased. Here it is merely a number that the cluster keeps for good: it survives
// a restore from a backup, and keeps the cluster from removing ("retiring") the unused key automatically. A record with
// a floor of 0 has never been stamped, or was retired by an operator.

const (
	stampsDir = "stamps"
	// keptStamps is how many old stamps remain. A listing can miss both an object that is added meanwhile and one
	// that is deleted meanwhile. If only the latest stamp were kept, a listing could therefore find none.
	keptStamps = 16
)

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
		if err := s.identify(ctx, cluster); err != nil {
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

// Stamp stamps the store, so that all copies that were made before are rejected. It must follow Register.
func (s *Store) Stamp(ctx context.Context, cluster Cluster) error {
	h, err := newHolder(cluster)
	if err != nil {
		return err
	}
	defer h.Close()
	return h.Run(ctx, s.recordKey(), func(ctx context.Context, record *holder.Lease) error {
		if record.ForgottenAtEpoch() == 0 {
			return s.retiredError()
		}
		return s.stamp(ctx, record)
	})
}

// keyPrefix returns the prefix of the store's own keys. No tenant's key has it, because those have only one slash.
func (s *Store) keyPrefix() string { return s.service + "/sqlite/" }

func (s *Store) recordKey() string { return s.keyPrefix() + s.id + "/" + s.cluster }

func stampName(epoch uint64) string { return fmt.Sprintf("%s/%0*d", stampsDir, epochDigits, epoch) }

// identify sets s.id and s.cluster. If the service has a record, they come from its name, and the store must match.
// Otherwise this is the first registration, and they come from the store and the cluster themselves.
func (s *Store) identify(ctx context.Context, cluster Cluster) error {
	page, err := cluster.List(ctx, lease.ListRequest{Prefix: s.keyPrefix(), PageSize: lease.MaxPageSize})
	if err != nil {
		return err
	}
	for _, result := range page.Results {
		if result.Record.ForgottenAtEpoch > 0 {
			s.id, s.cluster, _ = strings.Cut(strings.TrimPrefix(result.Record.Key, s.keyPrefix()), "/")
			return s.checkManifest(ctx)
		}
	}

	s.id, err = s.create(ctx)
	if err != nil {
		return err
	}

	// The first update of any watch has the cluster's ID.
	for update, err := range cluster.Watch(ctx, lease.WatchRequest{Prefix: s.keyPrefix()}) {
		s.cluster = update.Position.ClusterID
		return err
	}
	return cmp.Or(context.Cause(ctx), lease.ErrUnavailable)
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

// stamp stores a stamp for the epoch of record, raises the record's floor to it, and deletes old stamps.
func (s *Store) stamp(ctx context.Context, record *holder.Lease) error {
	stamps, err := s.checkStamps(ctx, lease.Record{Epoch: record.Epoch(), ForgottenAtEpoch: record.ForgottenAtEpoch()})
	if err != nil {
		return err
	}
	if err := s.putBytes(ctx, stampName(record.Epoch()), nil); err != nil {
		return err
	}
	if err := record.Forget(ctx); err != nil {
		return fmt.Errorf("record the store in the cluster, which needs the forget permission on %s: %w",
			s.keyPrefix(), err)
	}
	surplus := max(0, len(stamps)-keptStamps)
	return s.objects.Delete(ctx, stamps[:surplus])
}

// checkStamps returns the names of this cluster's stamps in order, or an error if none reaches the record's floor.
func (s *Store) checkStamps(ctx context.Context, record lease.Record) (names []string, err error) {
	floor := record.ForgottenAtEpoch
	err = s.objects.List(ctx, stampsDir, func(o objects.Object) {
		epoch, err := strconv.ParseUint(strings.TrimPrefix(o.Name, stampsDir+"/"), 10, 64)
		// A stamp that is far above the record's epoch is from another cluster, and proves nothing to this one.
		if err == nil && epoch < record.Epoch+catalog.ClusterGap {
			names = append(names, o.Name)
		}
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	reachesFloor := len(names) > 0 && names[len(names)-1] >= stampName(floor) // names sort by epoch
	if floor > 0 && !reachesFloor {
		return nil, fmt.Errorf("%s is an outdated copy: %w", s.url, ErrWrongStore)
	}
	return names, nil
}

// checkRecord returns [ErrWrongStore] if the service has changed to another store since Register.
func (s *Store) checkRecord(ctx context.Context, cluster Cluster) error {
	current, err := cluster.Get(ctx, lease.GetRequest{Key: s.recordKey()})
	if err != nil {
		return err
	}
	if current.Record.ForgottenAtEpoch == 0 {
		return s.retiredError()
	}
	_, err = s.checkStamps(ctx, current.Record)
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
