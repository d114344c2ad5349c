package tenantdb

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// maintenanceRetryDelay is the wait before background work is retried. It can be long, because no client is
// waiting.
const maintenanceRetryDelay = 10 * time.Second

// maintenanceLoop keeps the objects of an open database few and small. Every upload adds a file to d.chain, the files
// that a restore has to download. So the loop merges them, and deletes the objects that are no longer needed.
//
// It runs whenever d.maintenanceDue is signaled, until the database closes or fails. It has its own goroutine, so
// that it does not delay uploads.
func (d *Database) maintenanceLoop() {
	warnings := rate.Sometimes{Interval: warningInterval}
	for await(d.usable, d.maintenanceDue) {
		compactErr := d.compact()
		collectErr := d.collectGarbage()
		err := errors.Join(compactErr, collectErr)
		if err == nil {
			continue
		}
		if d.lease.Held() { // deleting needs the lease, so without it a failure is expected
			d.reportFailure(err, &warnings)
		}
		sleep(d.usable, maintenanceRetryDelay)
		wakeup.Signal(d.maintenanceDue)
	}
}

// compactionLocked returns the files that should be merged now, or nil.
func (d *Database) compactionLocked() []catalog.File {
	return catalog.Compaction(d.chain, d.storedState.DatabaseBytes())
}

// compact merges small files of this epoch into one, if that is due. storeFile uploads the result, and puts it in
// their place in d.chain.
func (d *Database) compact() error {
	d.mu.Lock()
	inputs := slices.Clone(d.compactionLocked())
	d.mu.Unlock()
	if inputs == nil {
		return nil
	}

	merged, err := d.copy.Merge(d.usable, inputs)
	if err == nil {
		err = d.storeFile(merged)
	}
	if err != nil {
		return fmt.Errorf("compact: %w", err)
	}

	for _, f := range inputs {
		_ = os.Remove(d.copy.FilePath(f)) // on failure, it stays until the local copy is deleted
	}
	wakeup.Signal(d.maintenanceDue) // uploads during the merge may have made another one due
	return nil
}

// collectGarbage deletes the objects that neither the current version nor the retained history needs.
// It does nothing while they are not worth a request; see [listing.garbage].
func (d *Database) collectGarbage() error {
	config := &d.manager.config
	d.mu.Lock()
	objects := d.objects // a shallow copy is enough, because other goroutines only append
	d.mu.Unlock()
	garbage, due := objects.garbage(config.Clock.Wall(), config.Retention)
	if !due {
		return nil
	}
	if err := d.tenant.deleteGarbage(d.usable, d.lease, garbage); err != nil {
		return fmt.Errorf("delete garbage: %w", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects = listing{Catalog: d.objects.Without(garbage.Catalog)}
	return nil
}
