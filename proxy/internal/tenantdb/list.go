package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database list" for a service.

// Floors has the highest erased epoch of each forgotten tenant. The zero value has none.
type Floors struct {
	byKey map[string]catalog.Epoch
	// CopyOf is the location to which the cluster is bound, if the store is not there.
	CopyOf string
	// OtherServer names the known addresses of the bound store, if this one has none of them. It may then be a copy.
	OtherServer string
}

func (f Floors) of(key string) catalog.Epoch { return f.byKey[key] }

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
	// LastWrite is the time of the current version, as in [Exported]. It is zero if that is missing or corrupt.
	LastWrite time.Time `json:"last_write,omitzero"`
	// NextAlarm is when it is started for an alarm, if it has no owner then.
	NextAlarm time.Time `json:"next_alarm,omitzero"`
	// AlarmsUnknown says that an owner has changed its alarms, and has not stopped cleanly since.
	AlarmsUnknown bool `json:"alarms_unknown,omitzero"`
}

// List visits each tenant that has a database, until visit fails. It sends one request per tenant, and one per 1,000
// objects. absent has the index entries of the tenants that have no objects.
func (s *Store) List(ctx context.Context, floors Floors, visit func(Summary) error) (absent []string, err error) {
	ctx, stop := context.WithCancelCause(objects.WithRetryLimit(ctx, DefaultTimeout))
	defer stop(nil)
	seed := maphash.MakeSeed()
	unseen := map[uint64]bool{} // hashes, which take a tenth of the memory of the names
	if err := s.listIndex(ctx, func(name string) { unseen[maphash.String(seed, name)] = true }); err != nil {
		return nil, err
	}
	archiveBytes := map[uint64]int64{}
	err = s.listArchives(ctx, floors.of, func(t tenant, l archiveListing) {
		archiveBytes[maphash.String(seed, t.key)] = l.entries.Bytes()
	})
	if err != nil {
		return nil, err
	}

	starts := map[uint64]time.Time{}
	err = s.listNotes(ctx, func(t tenant, all notes) {
		_, valid := all.split(floors.of(t.key))
		if first, found := valid.first(); found {
			starts[maphash.String(seed, t.key)] = first.knownTime().UTC()
		}
	})
	if err != nil {
		return nil, err
	}

	var batch []undated
	flush := func() {
		if err := visitDated(ctx, batch, visit); err != nil {
			stop(err)
		}
		batch = nil
	}
	err = s.listTenants(ctx, floors, func(t tenant, l listing) {
		if _, erased := floors.byKey[t.key]; erased || !l.IsEmpty() {
			delete(unseen, maphash.String(seed, t.indexName()))
		}
		if l.Head().IsZero() || ctx.Err() != nil {
			return
		}
		hash := maphash.String(seed, t.key)
		start, hasNote := starts[hash]
		summary := Summary{
			Key: t.key, Bytes: catalog.Bytes(l.Files) + archiveBytes[hash], NextAlarm: start, AlarmsUnknown: hasNote && start.IsZero(),
		}
		batch = append(batch, undated{summary, t, l.Catalog})
		if len(batch) == maxUndated {
			flush()
		}
	})
	flush()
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

// maxUndated is how many tenants wait for the time of their last write.
const maxUndated = 4 * maxHeaderReads

// undated is a summary without its time.
type undated struct {
	Summary
	tenant  tenant
	objects catalog.Catalog
}

func visitDated(ctx context.Context, batch []undated, visit func(Summary) error) error {
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxHeaderReads)
	for i, u := range batch {
		reads.Go(func() (err error) {
			batch[i].LastWrite, err = u.tenant.readLastWrite(ctx, u.objects)
			return err
		})
	}
	err := reads.Wait()
	for i := 0; err == nil && i < len(batch); i++ {
		err = visit(batch[i].Summary)
	}
	return err
}

// readLastWrite returns the time of the head, or zero if no intact file has it.
func (t tenant) readLastWrite(ctx context.Context, c catalog.Catalog) (captured time.Time, err error) {
	err = withRelisting(func() error {
		chain, _ := c.Chain(c.Head())
		if len(chain) == 0 {
			return nil
		}
		captured, err = local.CaptureTime(ctx, chain[len(chain)-1], t.fetch)
		if _, isReplaced := errors.AsType[gapError](err); isReplaced {
			l, listErr := t.listDir(ctx, catalog.Epoch{})
			c = l.Catalog
			return cmp.Or(listErr, err)
		}
		return err
	})
	if _, isCorrupt := errors.AsType[*local.CorruptError](err); isCorrupt || errors.Is(err, ErrCorrupt) {
		err = nil
	}
	return captured.UTC(), err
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

func (t tenant) noDataError() error {
	return fmt.Errorf("%s has %w of %s", t.store.location(), ErrNoData, t.key)
}
