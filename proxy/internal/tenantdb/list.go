package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database list".

// Floors has the highest erased epoch of each forgotten tenant. The zero value has none.
type Floors struct {
	byKey map[string]catalog.Epoch
	// CopyOf is the location to which the cluster is bound, if the store is not there.
	CopyOf string
	// OtherServer names the known addresses of the bound store, if this one has none of them. It may then be a copy.
	OtherServer string
}

// ReadFloors returns what the cluster has declared erased, of which the store may still have objects. The store can be
// a copy of the one that the cluster is bound to. For any other, the error is [ErrWrongStore].
func (s *Store) ReadFloors(ctx context.Context, cluster Cluster) (Floors, error) {
	return s.readFloors(ctx, cluster, func(visit func(lease.Result)) error { return s.listRecords(ctx, cluster, visit) })
}

// ReadFloorOf is like [Store.ReadFloors], but reads only one key.
func (s *Store) ReadFloorOf(ctx context.Context, cluster Cluster, key string) (Floors, error) {
	return s.readFloors(ctx, cluster, func(visit func(lease.Result)) error {
		current, err := cluster.Get(ctx, lease.GetRequest{Key: key})
		if err == nil {
			visit(current)
		}
		return err
	})
}

func (s *Store) readFloors(
	ctx context.Context,
	cluster Cluster,
	readRecords func(visit func(lease.Result)) error,
) (Floors, error) {
	p, err := s.readPairing(objects.WithRetryLimit(ctx, DefaultTimeout), cluster)
	if err != nil {
		return Floors{}, err
	}
	if p.record.Store != p.manifest.Store {
		return Floors{}, ErrWrongStore
	}
	floors := Floors{byKey: map[string]catalog.Epoch{}}
	if p.record.Location != p.location {
		floors.CopyOf = p.record.Location
	}
	servers, err := s.readServers(ctx, cluster, p.record)
	if err != nil {
		return Floors{}, err
	}
	if s.needsProof(servers) { // a list writes nothing, so it cannot probe
		floors.OtherServer = servers.String()
	}
	return floors, readRecords(func(r lease.Result) {
		if r.Record.ForgottenAtEpoch > 0 {
			floors.byKey[r.Record.Key] = p.manifest.epoch(r.Record.ForgottenAtEpoch)
		}
	})
}

// CheckExists returns [ErrMissingStore] unless the store has a manifest.
func (s *Store) CheckExists(ctx context.Context) error {
	_, err := s.readManifest(objects.WithRetryLimit(ctx, DefaultTimeout))
	return err
}

// Summary describes a tenant that has a database.
type Summary struct {
	Key string `json:"key"`
	// Bytes is the size of all its files, including the history.
	Bytes int64 `json:"stored_bytes"`
	// LastWrite is the time of its newest file, which a copy of the store may have changed.
	LastWrite time.Time `json:"last_write"`
}

// List visits each tenant that has a database, until visit fails. It sends one request per 1,000 objects. absent has the
// index entries of the tenants that have no objects.
func (s *Store) List(ctx context.Context, floors Floors, visit func(Summary) error) (absent []string, err error) {
	ctx, stop := context.WithCancelCause(objects.WithRetryLimit(ctx, DefaultTimeout))
	defer stop(nil)
	seed := maphash.MakeSeed()
	unseen := map[uint64]bool{} // hashes, which take a tenth of the memory of the names
	if err := s.listIndex(ctx, func(name string) { unseen[maphash.String(seed, name)] = true }); err != nil {
		return nil, err
	}
	err = s.listTenants(ctx, floors, func(t tenant, l listing) {
		if _, erased := floors.byKey[t.key]; erased || !l.IsEmpty() {
			delete(unseen, maphash.String(seed, t.indexName()))
		}
		if l.Head().IsZero() || ctx.Err() != nil {
			return
		}
		summary := Summary{Key: t.key, Bytes: catalog.Bytes(l.Files)}
		for _, f := range l.Files {
			if f.Time.After(summary.LastWrite) {
				summary.LastWrite = f.Time.UTC()
			}
		}
		if err := visit(summary); err != nil {
			stop(err)
		}
	})
	if err := cmp.Or(context.Cause(ctx), err); err != nil || len(unseen) == 0 {
		return nil, err
	}
	err = s.listIndex(ctx, func(name string) { // again, because a tenant may have been erased meanwhile
		if unseen[maphash.String(seed, name)] {
			absent = append(absent, name)
		}
	})
	return absent, err
}

func (s *Store) listIndex(ctx context.Context, visit func(name string)) error {
	return s.objects.List(ctx, indexDir, func(o objects.Object) {
		if objects.FinalName(o.Name) == o.Name {
			visit(o.Name)
		}
	})
}

// CheckTenant returns [ErrNoData] unless the store has objects of a tenant, or should have.
func (s *Store) CheckTenant(ctx context.Context, key string) error {
	t := s.tenant(key)
	l, err := t.list(objects.WithRetryLimit(ctx, DefaultTimeout), catalog.Epoch{})
	if _, absent := errors.AsType[gapError](err); absent {
		return nil
	}
	if err == nil && l.IsEmpty() {
		return t.noDataError()
	}
	return err
}

// StoredVersion is a version that [Store.Export] can write.
type StoredVersion struct {
	Version Version `json:"version"`
	// Time is as in [Exported].
	Time  time.Time `json:"time"`
	Stray bool      `json:"stray"`
}

// Versions returns a tenant's history, oldest first, followed by the last version of each series of strays. It reads
// only the beginning of each file, so an export can still find one corrupt. If the current version lacks a file, it
// returns the others with [ErrCorrupt].
func (s *Store) Versions(ctx context.Context, floors Floors, key string) (versions []StoredVersion, err error) {
	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	t := s.tenant(key)
	err = withRelisting(func() error {
		l, err := t.list(ctx, floors.byKey[key])
		if err != nil {
			return err
		}
		if l.Head().IsZero() && len(l.Strays()) == 0 {
			return t.noDataError()
		}
		versions, err = t.readTimes(ctx, l.Catalog)
		if _, missing := l.Chain(l.Head()); err == nil && missing != nil {
			return gapError{missing}
		}
		return err
	})
	return versions, err
}

func (t tenant) readTimes(ctx context.Context, c catalog.Catalog) ([]StoredVersion, error) {
	files := c.History()
	inHistory := len(files)
	for _, v := range slices.Backward(c.Strays()) {
		if chain, err := c.Chain(v); err == nil {
			files = append(files, chain[len(chain)-1])
		}
	}

	versions := make([]StoredVersion, len(files))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(32)
	for i, f := range files {
		reads.Go(func() error {
			captured, err := local.CaptureTime(ctx, f, t.fetch)
			if _, corrupt := errors.AsType[*local.CorruptError](err); corrupt {
				return nil
			}
			versions[i] = StoredVersion{Version: f.Version, Time: captured.UTC(), Stray: i >= inHistory}
			return err
		})
	}
	err := reads.Wait()
	return slices.DeleteFunc(versions, func(v StoredVersion) bool { return v.Version.IsZero() }), err
}

func (t tenant) noDataError() error {
	return fmt.Errorf("%s has %w of %s", t.store.location(), ErrNoData, t.key)
}
