package tenantdb

import "github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"

// This file says what a local copy shows of a command that is starting on it, or has failed.

// Progress changes whenever the application writes to its database, even before it commits.
type Progress = local.Progress

// Progress returns the current value. The database must have been opened with [Manager.OpenTentativelyInWAL].
func (d *Database) Progress() Progress { return d.copy.Progress() }
