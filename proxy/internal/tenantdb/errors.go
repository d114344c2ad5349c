package tenantdb

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// The messages of these errors name the remedy, and contain no path or address.
var (
	// ErrCorrupt means that the current version of a database cannot be restored.
	ErrCorrupt = errors.New(`an object of the database is missing or corrupt; ` +
		`put it back, or recover an earlier version with "leasenode database export --at" and "import"`)
	// ErrForeign means that the cluster has not granted the epochs in the store.
	ErrForeign = errors.New(`the database has epochs of another cluster; ` +
		`stop that one, and raise the epochs of this one as in "Replace a cluster" in docs/guides/sqlite.md`)
	// ErrMissingStore means that the store has no manifest.
	ErrMissingStore = objects.ErrMissingStore
	// ErrWrongStore means that the cluster has recorded another store, or a later state of this one.
	ErrWrongStore = errors.New("it is not the store that the service uses; correct --sqlite")
	// ErrUnavailable means that the store has not responded, or is overloaded.
	ErrUnavailable = objects.ErrUnavailable
	// ErrNotStored means that commits are not known to be in the store. They may still get there.
	ErrNotStored = errors.New("the commits of the database could not be stored")
)

var (
	errForgotten = errors.New("the key was forgotten")
	errClosed    = errors.New("the database is closed")
)

func corruptError(cause error) error { return fmt.Errorf("%v: %w", cause, ErrCorrupt) }

func foreignError(c catalog.Catalog) error {
	return fmt.Errorf("%w (they must exceed %d)", ErrForeign, c.Epoch()+catalog.ClusterGap)
}

// ErrNoData means that the store has nothing to export for a key.
var ErrNoData = errors.New("no data")
