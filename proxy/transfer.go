package proxy

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// "leasenode database" uses these to work on a store without a running proxy.
type (
	// Store is the bucket or directory with the databases of one service.
	Store = tenantdb.Store
	// ExportRequest selects the version of a database that Store.Export writes.
	ExportRequest = tenantdb.ExportRequest
	// Snapshot is a checked copy of a SQLite file, for Store.Import.
	Snapshot = tenantdb.Snapshot
)

// OpenStore opens the store at url for the service of key, which has the form SERVICE/KEY. The caller must close it.
func OpenStore(ctx context.Context, url, key string) (*Store, error) {
	service, err := tenantdb.ServiceOf(key)
	if err != nil {
		return nil, err
	}
	return tenantdb.OpenStore(ctx, tenantdb.Location{URL: url, Service: service}, tenantdb.DefaultTimeout)
}

// Export is Store.Export for a tenant whose key may be hashed. It tries both names, because the cluster, which knows
// the right one, may be down. The plain name goes first: without hashing, a client can choose the hash as its own key.
func Export(ctx context.Context, store *Store, req ExportRequest) (tenantdb.Exported, error) {
	result, plainErr := store.Export(ctx, req)
	if !errors.Is(plainErr, tenantdb.ErrNoData) {
		return result, plainErr
	}
	req.Key = HashedKey(req.Key)
	result, err := store.Export(ctx, req)
	if errors.Is(err, tenantdb.ErrNoData) {
		return result, plainErr
	}
	return result, err
}

// NewSnapshot checks and copies the SQLite file at path. The caller must close the snapshot.
func NewSnapshot(ctx context.Context, path string) (*Snapshot, error) {
	return tenantdb.NewSnapshot(ctx, path)
}
