package proxy

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// "leasenode database" uses these to work on a store without a running proxy.
type (
	// Store is the bucket or directory with the databases of one service.
	Store = tenantdb.Store
	// ExportRequest selects the version of a database that Store.Export writes.
	ExportRequest = tenantdb.ExportRequest
	// Snapshot is a copy of a SQLite file, for Store.Import.
	Snapshot = tenantdb.Snapshot
	// Adoption says what Store.Adopt changes.
	Adoption = tenantdb.Adoption
	// Floors says which data Store.List omits as erased.
	Floors = tenantdb.Floors
	// Summary is an entry of Store.List.
	Summary = tenantdb.Summary
)

// ErrNoData means that the store does not have a tenant.
var ErrNoData = tenantdb.ErrNoData

// ServiceOf returns the service in a key of the form SERVICE/KEY, or a [*lease.InvalidError].
func ServiceOf(key string) (string, error) { return tenantdb.ServiceOf(key) }

// ParseVersion parses the name of a database's version, such as "1.7.42".
func ParseVersion(text string) (v tenantdb.Version, ok bool) { return tenantdb.ParseVersion(text) }

// OpenStore opens the store of a service at url. The caller must close it.
func OpenStore(ctx context.Context, url, service string) (*Store, error) {
	return tenantdb.OpenStore(ctx, tenantdb.Location{URL: url, Service: service})
}

// WithTransferObserver returns a context in which a Store calls observer with the bytes that it has sent or received.
// It may call it concurrently.
func WithTransferObserver(ctx context.Context, observer func(bytes int64)) context.Context {
	return objects.WithTransferObserver(ctx, observer)
}

// Export is Store.Export for a tenant whose key may be hashed.
func Export(ctx context.Context, store *Store, req ExportRequest) (tenantdb.Exported, error) {
	return underEitherName(req.Key, func(key string) (tenantdb.Exported, error) {
		req.Key = key
		return store.Export(ctx, req)
	})
}

// Versions is Store.Versions for a tenant whose key may be hashed.
func Versions(ctx context.Context, store *Store, floors Floors, key string) ([]tenantdb.StoredVersion, error) {
	return underEitherName(key, func(key string) ([]tenantdb.StoredVersion, error) {
		return store.Versions(ctx, floors, key)
	})
}

// StoredKey returns the key of the lease of a tenant that the store has, and whose key may be hashed. With
// [ErrNoData], it returns key.
func StoredKey(ctx context.Context, store *Store, key string) (string, error) {
	return underEitherName(key, func(key string) (string, error) { return key, store.CheckTenant(ctx, key) })
}

// underEitherName tries a key and its hash, because the cluster, which knows the right one, may be down. Only a service
// that hashes keys has a tenant that is named like a hash.
func underEitherName[T any](key string, read func(key string) (T, error)) (T, error) {
	plain, plainErr := read(key)
	if !errors.Is(plainErr, ErrNoData) {
		return plain, plainErr
	}
	hashed, err := read(HashedKey(key))
	if errors.Is(err, ErrNoData) {
		return plain, plainErr
	}
	return hashed, err
}

// NewSnapshot copies the SQLite file at path. The caller must close the snapshot.
func NewSnapshot(ctx context.Context, path string) (*Snapshot, error) {
	return tenantdb.NewSnapshot(ctx, path)
}
