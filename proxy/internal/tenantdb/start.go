package tenantdb

import (
	"errors"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file says what a local copy shows of a command that is starting on it, or has failed.

// Progress changes whenever the application writes to its database, even before it commits.
type Progress = local.Progress

// Progress returns the current value. The database must have been opened with [Manager.OpenTentativelyInWAL].
func (d *Database) Progress() Progress { return d.copy.Progress() }

// These hints name a remedy, and contain no path.
const (
	// HintDiskFull is for an error of which [LacksSpace] is true.
	HintDiskFull = "the disk of TMPDIR is full; it needs five times the size of the database, " +
		"and room for everything that a start or a migration writes"
	hintUnread = "if it cannot open its database, check that it runs as the proxy's user, " +
		"and uses $LEASENODE_DATABASE or the path of --sqlite-link"
	hintNew = `the database is new, and must stay in WAL mode; ` +
		`if the application needs an existing one, run "leasenode database import"`
)

// LacksSpace reports whether a database has failed, or cannot be opened, because of a full disk.
func LacksSpace(err error) bool {
	_, noRoom := errors.AsType[noRoomError](err)
	return noRoom || errors.Is(err, errFillsDisk) || IsDiskFull(err)
}

// isFull reports whether the disk has little space left beside a copy. A statement that fails for lack of space frees
// its temporary files, so some is usually left afterward.
func isFull(disk Disk, c *local.Copy) bool {
	free, total := disk.Space(string(c.Dir))
	return total > 0 && free < max(diskCheckBytes, c.Bytes()/4)
}

// Hints returns how the database may have made a command fail in its start. It omits what the local copy rules out.
func (d *Database) Hints() (hints []string) {
	if isFull(d.manager.config.Disk, d.copy) {
		return []string{HintDiskFull}
	}
	if d.IsNew() {
		hints = append(hints, hintNew)
	}
	if !d.Used() {
		hints = append(hints, hintUnread)
	}
	return hints
}

// IsNew reports whether the store had nothing for the key. It must precede [Database.Accept], as must Hints.
func (d *Database) IsNew() bool { return len(d.chain) == 0 }

// Hint returns how the database may have made the command fail, or "".
func (e *Edit) Hint() string {
	switch {
	case isFull(realDisk{}, e.copy):
		return HintDiskFull
	case !e.copy.Used():
		return hintUnread
	default:
		return ""
	}
}
