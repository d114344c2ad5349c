package proxy

import (
	"context"
	"os"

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
	// UploadsRequest selects what Store.Uploads lists.
	UploadsRequest = tenantdb.UploadsRequest
	// StoredUpload is an entry of Store.Uploads.
	StoredUpload = tenantdb.StoredUpload
)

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

// NewSnapshot copies the SQLite file at path. The caller must close the snapshot.
func NewSnapshot(ctx context.Context, path string) (*Snapshot, error) {
	return tenantdb.NewSnapshot(ctx, path)
}

// EraseKept deletes the copies of a tenant's forgotten epochs that this user's proxies and commands have kept in
// [os.TempDir], and returns their directories. It does nothing for a key that is not a tenant's.
func EraseKept(ctx context.Context, cluster tenantdb.Cluster, key string) (erased []string, err error) {
	if _, err := ServiceOf(key); err != nil {
		return nil, nil
	}
	return tenantdb.EraseKept(ctx, cluster, os.TempDir(), key)
}

// ErrNoData means that the store has no database for a key.
var ErrNoData = tenantdb.ErrNoData

// ErrLinkReplaced means that the link to a database was replaced, so that nothing more is stored.
var ErrLinkReplaced = tenantdb.ErrLinkReplaced

// ErrUnused means that the command of an edit has never read the database, so it may have changed another file.
var ErrUnused = tenantdb.ErrUnused

// LockLink returns an error unless path can become a link to a database, as for [Config.SQLiteLink]. It reserves path for
// one command until unlock is called, and waits for another command until ctx ends.
func LockLink(ctx context.Context, path string) (unlock func(), err error) {
	return tenantdb.LockLink(ctx, path)
}
