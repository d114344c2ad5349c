package tenantdb

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
	"github.com/leasenode/leasenode/lease"
)

const (
	// DefaultTimeout is the default of [Config.Timeout]. It is also the least time that a request to the store may
	// go without progress, so that a short timeout for responses does not keep a slow upload from ever succeeding.
	DefaultTimeout = 30 * time.Second

	format           = 1
	maxManifestBytes = 4 << 10
)

// Cluster grants the leases.
type Cluster interface {
	lease.Store
	lease.Watcher
}

// Location says where the databases of a service are.
type Location struct {
	// URL is s3://BUCKET/PREFIX, or the path of a directory.
	URL string
	// Service precedes each tenant in the keys of leases, as in SERVICE/TENANT.
	Service string
}

// Store holds the databases of one service. After [Store.Register], it is safe for concurrent use.
type Store struct {
	objects objects.Store
	url     string
	service string
	// Register sets these. cluster is the ID of the cluster at the registration, which a restored one keeps.
	id, cluster string
}

// OpenStore sends no request. An unsupported URL is a [*lease.InvalidError]. See [DefaultTimeout] for timeout.
func OpenStore(ctx context.Context, at Location, timeout time.Duration) (*Store, error) {
	o, err := objects.Open(ctx, at.URL, max(timeout, DefaultTimeout))
	if err != nil {
		return nil, err
	}
	return &Store{objects: o, url: strings.TrimSuffix(at.URL, "/"), service: at.Service}, nil
}

// Close closes idle connections.
func (s *Store) Close() { s.objects.Close() }

func (s *Store) putBytes(ctx context.Context, name string, content []byte) error {
	return s.objects.Put(ctx, name, io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content))))
}

// manifest is the content of [objects.Manifest].
type manifest struct {
	Format  int    `json:"format"`
	Service string `json:"service"`
	ID      string `json:"id"`
}

func (s *Store) readManifest(ctx context.Context) (m manifest, err error) {
	content, err := s.objects.Get(ctx, objects.Manifest)
	if err != nil {
		return m, err
	}
	defer content.Close()
	text, err := io.ReadAll(io.LimitReader(content, maxManifestBytes))
	if err != nil {
		return m, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	err = json.Unmarshal(text, &m)
	switch {
	case err != nil:
		return m, fmt.Errorf("read %s/%s: %w", s.url, objects.Manifest, err)
	case m.Format != format:
		return m, fmt.Errorf("%s has format %d, and this version reads only %d; upgrade leasenode", s.url, m.Format, format)
	case m.Service != s.service:
		return m, fmt.Errorf("%s belongs to the service %q, not %q; give each service its own directory or prefix", s.url, m.Service, s.service)
	}
	return m, nil
}

// checkManifest fails unless the store exists and, after Register, is the registered one.
func (s *Store) checkManifest(ctx context.Context) error {
	m, err := s.readManifest(ctx)
	if err == nil && s.id != "" && m.ID != s.id {
		return fmt.Errorf("%s has the ID %s instead of %s: %w", s.url, m.ID, s.id, ErrMissingStore)
	}
	return err
}

// Register checks that this is the store of the service. If the service has never had one, it creates the store
// as needed, and records it in the cluster. Without that record, a missing mount would look like a new service.
//
// The record is the key SERVICE/sqlite/STORE_ID/CLUSTER_ID. It has a forgotten floor, so the cluster never
// retires it automatically. Register is safe to retry.
func (s *Store) Register(ctx context.Context, cluster Cluster) error {
	err := s.readRegistration(ctx, cluster)
	if err == nil && s.id == "" {
		err = s.registerOnce(ctx, cluster)
	}
	if err != nil {
		return err
	}
	err = s.checkManifest(ctx)
	if errors.Is(err, ErrMissingStore) {
		return fmt.Errorf(`%w: all replicas must share the store that the service has used; to abandon it, run "leasenode retire --with-floor --prefix %s"`, err, s.keyPrefix())
	}
	return err
}

// keyPrefix begins no tenant's key, because those have only one slash.
func (s *Store) keyPrefix() string { return s.service + "/sqlite/" }

func (s *Store) readRegistration(ctx context.Context, cluster Cluster) error {
	page, err := cluster.List(ctx, lease.ListRequest{Prefix: s.keyPrefix(), PageSize: lease.MaxPageSize})
	for _, result := range page.Results {
		if result.Record.ForgottenAtEpoch > 0 {
			s.id, s.cluster, _ = strings.Cut(strings.TrimPrefix(result.Record.Key, s.keyPrefix()), "/")
		}
	}
	return err
}

// registerOnce takes a lock, because the replicas of a new service start together.
func (s *Store) registerOnce(ctx context.Context, cluster Cluster) error {
	h, err := newHolder(cluster)
	if err != nil {
		return err
	}
	defer h.Close()
	return h.Run(ctx, s.keyPrefix()+"lock", func(ctx context.Context, lock *holder.Lease) error {
		if err := s.readRegistration(ctx, cluster); err != nil || s.id != "" {
			return err
		}
		key, err := s.create(ctx, cluster)
		if err != nil {
			return err
		}
		err = h.Run(ctx, key, func(ctx context.Context, record *holder.Lease) error {
			if err := lock.Check(); err != nil {
				return err
			}
			return record.Forget(ctx)
		})
		if err != nil {
			return fmt.Errorf("record the store in the cluster, which needs the permissions hold and forget on %s: %w", s.keyPrefix(), err)
		}
		return s.readRegistration(ctx, cluster)
	})
}

// create gives the store a manifest unless it has one, and returns the key that records it.
func (s *Store) create(ctx context.Context, cluster Cluster) (key string, err error) {
	m, err := s.readManifest(ctx)
	if errors.Is(err, ErrMissingStore) {
		m = manifest{Format: format, Service: s.service, ID: rand.Text()}
		content, _ := json.Marshal(m)
		err = s.putBytes(ctx, objects.Manifest, append(content, '\n'))
	}
	if err != nil {
		return "", err
	}
	for update, err := range cluster.Watch(ctx, lease.WatchRequest{Prefix: s.keyPrefix()}) {
		return s.keyPrefix() + m.ID + "/" + update.Position.ClusterID, err
	}
	return "", cmp.Or(context.Cause(ctx), lease.ErrUnavailable)
}

func newHolder(cluster Cluster) (*holder.Holder, error) {
	return holder.New(cluster, holder.Config{Logger: slog.New(slog.DiscardHandler)})
}
