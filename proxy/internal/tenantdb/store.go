package tenantdb

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

const (
	// DefaultTimeout is the default of [Config.Timeout], and how long a command retries a request to the store.
	DefaultTimeout = 30 * time.Second

	format           = 2 // the version of the store's layout
	maxManifestBytes = 8 << 10

	// maxDownloadBytes limits the memory of a process's downloads. With minDownloadWeight, it also leaves half of the
	// connections to uploads.
	maxDownloadBytes  = 32 << 20
	minDownloadWeight = maxDownloadBytes / 128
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

// Store holds the databases of one service. Apart from [Store.Bind] and [Store.Join], it is safe for concurrent use.
type Store struct {
	objects   *watchedStore
	remote    objects.Remote // nil for a directory
	volume    objects.Volume // nil for a bucket
	host      string         // the name of this one
	service   string
	downloads *semaphore.Weighted
	ttl       time.Duration // of its own leases; zero for the holder's default
	bound     *bound        // set by Bind
}

// OpenStore returns the store at a location, without sending a request. An unsupported URL or service is a
// [*lease.InvalidError].
func OpenStore(ctx context.Context, at Location) (*Store, error) {
	if at.Service == "" || at.Service != url.PathEscape(at.Service) {
		return nil, &lease.InvalidError{
			Field: "service", Problem: fmt.Sprintf("is %.300q", at.Service), Limit: "one path segment",
		}
	}
	o, err := objects.Open(ctx, at.URL)
	if err != nil {
		return nil, err
	}
	return NewStore(o, at.Service), nil
}

// NewStore returns the store whose objects are in o.
func NewStore(o objects.Store, service string) *Store {
	watched := &watchedStore{Store: o, pending: map[*time.Time]struct{}{}}
	remote, _ := o.(objects.Remote)
	volume, _ := o.(objects.Volume)
	host, _ := os.Hostname()              // without one, a loopback address counts like any other
	host = strings.ToValidUTF8(host, "?") // or JSON would change it
	return &Store{
		objects: watched, remote: remote, volume: volume, host: host, service: service,
		downloads: semaphore.NewWeighted(maxDownloadBytes),
	}
}

// Close closes idle connections.
func (s *Store) Close() { s.objects.Close() }

func (s *Store) location() string { return s.objects.Location() }

// freeShare returns which part of the store's volume is free. That is 1 if it has no known limit.
func (s *Store) freeShare(ctx context.Context) float64 {
	if s.volume == nil {
		return 1
	}
	space, err := s.volume.Space(ctx)
	if err != nil || space.Total == 0 {
		return 1
	}
	return float64(space.Free) / float64(space.Total)
}

func (s *Store) putBytes(ctx context.Context, name string, content []byte) error {
	return s.objects.Put(ctx, name, io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content))))
}

// manifest is the content of [objects.Manifest].
type manifest struct {
	Format  int     `json:"format"`
	Service string  `json:"service"`
	Binding binding `json:"binding"`
}

// readManifest returns the store's side of the binding.
func (s *Store) readManifest(ctx context.Context) (binding, error) {
	text, err := s.objects.Get(ctx, objects.Manifest, objects.Range{Length: maxManifestBytes})
	if err != nil {
		return binding{}, err
	}
	var m manifest
	err = json.Unmarshal(text, &m)
	switch {
	case m.Format > format:
		return binding{}, fmt.Errorf("%s has format %d, and this version reads only %d; upgrade leasenode",
			s.location(), m.Format, format)
	case err != nil || m.Format != format:
		return binding{}, fmt.Errorf(`%s/%s is damaged; put it back, or delete it and run "%s"`,
			s.location(), objects.Manifest, s.adoptCommand())
	case m.Service != s.service:
		return binding{}, fmt.Errorf("%s belongs to the service %q, not %q; give each service its own directory or prefix",
			s.location(), m.Service, s.service)
	}
	return m.Binding, nil
}

func (s *Store) writeManifest(ctx context.Context, b binding) error {
	text, _ := json.Marshal(manifest{Format: format, Service: s.service, Binding: b})
	return s.putBytes(ctx, objects.Manifest, append(text, '\n'))
}
