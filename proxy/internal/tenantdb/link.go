package tenantdb

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// An application with a fixed path reaches its local copy through a symbolic link. SQLite resolves that before it names
// the WAL and its index, so it ignores any such files beside the link.
//
// The link may be in a directory that all replicas share. So only the owner of the lease changes it, and nobody removes
// it. A link that is left over leads nowhere, which also keeps the application from creating a database in its place.
//
// That lease excludes nobody who has another key or cluster. So a link stays while it leads to the open database of another tenant,
// whose application would otherwise write to this one's.

// The messages of these errors name the remedy, and contain no path.
var (
	// ErrNotALink means that the path for the link is taken by something that may have data.
	ErrNotALink = errors.New(`a file is at the path of --sqlite-link; if it has the data that you need, ` +
		`store it with "leasenode database import"; then move it away, with its -wal and -shm files`)
	// ErrLinkReplaced means that the application may have written to another file than the local copy.
	ErrLinkReplaced = errors.New("the link of --sqlite-link was replaced or removed, so writes to that path are not stored; " +
		"the application must change its database only through SQLite")
	// ErrLinkInUse means that another command, or the leader of another service, has the link.
	ErrLinkInUse = errors.New("another command or service uses this --sqlite-link; " +
		"run one at a time, or give each a path of its own")
)

const (
	linkLockSuffix   = "-leasenode-lock"
	linkLockInterval = 20 * time.Millisecond
)

// CheckLink returns the error that [Database.Link] would, but leaves path as it is.
func CheckLink(path string) error {
	draft, err := draftLink(path, os.DevNull)
	if err != nil {
		return err
	}
	return os.Remove(draft)
}

// LockLink reserves path for one command, until unlock is called or the process exits. Two commands with one link would
// both write to the tenant of the later. It waits for another command until ctx ends, and then returns [ErrLinkInUse]. It
// also returns the errors of [CheckLink], and leaves an empty file beside path.
func LockLink(ctx context.Context, path string) (unlock func(), err error) {
	if err := CheckLink(path); err != nil {
		return nil, err
	}
	lock := flock.New(path+linkLockSuffix, flock.SetPermissions(0o644))
	if _, err := lock.TryLockContext(ctx, linkLockInterval); err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", context.Cause(ctx), ErrLinkInUse)
		}
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return func() { _ = lock.Close() }, nil
}

// draftLink creates a link to target beside path, unless it could not replace that.
func draftLink(path, target string) (draft string, err error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() != fs.ModeSymlink {
		return "", fmt.Errorf("%s: %w", path, ErrNotALink)
	}
	draft = path + "." + rand.Text()[:8]
	if err := os.Symlink(target, draft); err != nil {
		return "", fmt.Errorf("--sqlite-link %s needs a directory that exists and is writable: %w", path, errors.Unwrap(err))
	}
	return draft, nil
}

// link is a symbolic link to a local copy. The zero value stands for none.
type link struct{ path, target string }

// create replaces a free link atomically. If this process is paused just after it has checked the lease, it may
// replace the link of the next owner, who notices that in verify.
func (l link) create(held *holder.Lease) error {
	draft, err := draftLink(l.path, l.target)
	if err != nil {
		return err
	}
	defer os.Remove(draft)
	if err := cmp.Or(l.checkFree(), held.Check()); err != nil {
		return err
	}
	return os.Rename(draft, l.path)
}

// checkFree fails if the link leads to the open database of another tenant.
func (l link) checkFree() error {
	current, _ := os.Readlink(l.path)
	own, _ := local.GroupInUse(l.target)
	if group, ok := local.GroupInUse(current); ok && group != own {
		return fmt.Errorf("%s: %w", l.path, ErrLinkInUse)
	}
	return nil
}

func (l link) verify() error {
	if l.path == "" {
		return nil
	}
	if target, err := os.Readlink(l.path); target != l.target {
		return fmt.Errorf("%w: %w", ErrLinkReplaced, cmp.Or(err, fmt.Errorf("%s leads to %s", l.path, target)))
	}
	return nil
}

// Link makes path a symbolic link to the database, or returns [ErrNotALink] or [ErrLinkInUse]. It must precede [Database.Accept]. If the
// link is replaced, that or the next [Barrier] fails the database.
func (d *Database) Link(path string) error {
	d.link = link{path: path, target: d.Path()}
	return d.link.create(d.lease)
}

// VerifyLink returns [ErrLinkReplaced] if the link of [Database.Link] no longer leads to the database.
func (d *Database) VerifyLink() error { return d.link.verify() }

// Link is like [Database.Link]. If the link is replaced, [Edit.Store] stores nothing, and returns [ErrLinkReplaced].
func (e *Edit) Link(path string) error {
	e.link = link{path: path, target: e.Path()}
	return e.link.create(e.held)
}
