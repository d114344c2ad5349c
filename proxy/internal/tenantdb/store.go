package tenantdb

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

const (
	// DefaultTimeout is the default of [Config.Timeout].
	DefaultTimeout = 30 * time.Second

	format           = 1 // the version of the store's layout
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
	objects *watchedStore
	url     string
	service string
	// Register sets these. id is the random ID in the store's manifest. clusterID identifies the cluster that first
	// registered the store. It stays the same if that cluster is restored from a backup.
	id, clusterID string
}

// OpenStore returns the store at a location, without sending a request. An unsupported URL is a
// [*lease.InvalidError].
//
// A request to S3 fails if it makes no progress for timeout, or for [DefaultTimeout] if that is longer. A user may
// choose a short timeout so that responses fail quickly, but a slow upload must still be able to finish.
func OpenStore(ctx context.Context, at Location, timeout time.Duration) (*Store, error) {
	o, err := objects.Open(ctx, at.URL, max(timeout, DefaultTimeout))
	if err != nil {
		return nil, err
	}
	return NewStore(o, at), nil
}

// NewStore returns the store whose objects are in o.
func NewStore(o objects.Store, at Location) *Store {
	watched := &watchedStore{Store: o, pending: map[*time.Time]struct{}{}}
	return &Store{objects: watched, url: strings.TrimSuffix(at.URL, "/"), service: at.Service}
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
		return m, fmt.Errorf("%s has format %d, and this version reads only %d; upgrade leasenode",
			s.url, m.Format, format)
	case m.Service != s.service:
		return m, fmt.Errorf("%s belongs to the service %q, not %q; give each service its own directory or prefix",
			s.url, m.Service, s.service)
	}
	return m, nil
}

// checkManifest fails unless the store exists and, after Register, is the registered one.
func (s *Store) checkManifest(ctx context.Context) error {
	m, err := s.readManifest(ctx)
	if err == nil && s.id != "" && m.ID != s.id {
		return fmt.Errorf("%s has the ID %s instead of %s: %w", s.url, m.ID, s.id, ErrWrongStore)
	}
	return err
}
