package tenantdb

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// The messages of these errors name the remedy, and contain no path or address.
var (
	// ErrCorrupt means that the current version of a database cannot be restored.
	ErrCorrupt = errors.New(`an object of the database is missing or corrupt; ` +
		`if a replica still serves the key, stop it with SIGTERM, which uploads a missing object again; ` +
		`otherwise put it back, or recover an earlier version with "leasenode database export --at" and "import"`)
	// ErrLaterEpoch means that the store has an epoch that the cluster has not granted yet.
	ErrLaterEpoch = errors.New(`the database has later epochs than the cluster, whose data may have been rolled back; ` +
		`see "Rolled-back data directories" in docs/operations/disaster-recovery.md`)
	// ErrMissingStore means that the store has no manifest.
	ErrMissingStore = objects.ErrMissingStore
	// ErrWrongStore means that the store and the cluster are not bound to each other.
	ErrWrongStore = errors.New("the store is not bound to the cluster")
	// ErrUnprovenServer means that it is not known yet whether the store's address reaches the bound store.
	ErrUnprovenServer = errors.New("the store's server may not be the bound one")
	// ErrUnlistedServer means that the store can be used, but its address was not recorded in the cluster.
	ErrUnlistedServer = errors.New("the store's address was not recorded")
	// ErrNotStored means that commits are not known to be in the store. They may still get there.
	ErrNotStored = errors.New("the commits of the database could not be stored")
)

var (
	errForgotten = errors.New("the key was forgotten")
	errClosed    = errors.New("the database is closed")

	errArchiveUnlisted = errors.New("cannot list the history")
)

// corruptError is [ErrCorrupt] with its cause.
type corruptError struct{ cause error }

func (e corruptError) Error() string { return fmt.Sprintf("%v: %v", e.cause, ErrCorrupt) }
func (corruptError) Unwrap() error   { return ErrCorrupt }

// ErrNoData means that the store has nothing to export for a key.
var ErrNoData = errors.New("no data")
