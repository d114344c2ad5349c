package tenantdb

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/objects"
)

// The messages of these errors name the remedy, and contain no path or address.
var (
	// ErrCorrupt means that the current version of a database cannot be restored.
	ErrCorrupt = errors.New(`an object of the database is missing or corrupt; put it back, or recover an earlier version with "leasenode database export --at" and "import"`)
	// ErrForeign means that the cluster has not granted the epochs in the store.
	ErrForeign = errors.New(`the database has epochs of another cluster; use another store, or stop that cluster and continue its epochs with "leasenode init --restore" or "--epoch-floor"`)
	// ErrMissingStore means that the store is not the one that the service has used.
	ErrMissingStore = objects.ErrMissingStore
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
	return fmt.Errorf("%w (the floor must be at least %d)", ErrForeign, c.Epoch()+catalog.ClusterGap)
}
