package tenantdb

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file reads and writes the objects of one tenant in the store. Package catalog decides which objects are needed,
// and this file translates between its values and the objects' names. There are two kinds of object. The examples
// omit leading zeros.
//
// A file has commits that an owner has uploaded. Each epoch numbers its uploads from 1. This file has uploads 3 to 5
// of epoch 7, in the directory LEVEL, where Litestream expects it:
//
//	data/acme/7/LEVEL/3-5.ltx
//
// A marker is an empty object whose name says which version of the database an owner has had. With this marker, the
// owner of epoch 8 says that it has restored upload 5 of epoch 7:
//
//	markers/acme/8-7-5-CLUSTER_ID
//
// If the former owner's upload 6 reaches the store after the takeover, the marker tells later owners to ignore it.

const (
	dataDir    = "data"
	markersDir = "markers"
	// hashSeparator never occurs in a percent-encoded key.
	hashSeparator = "!"
	// epochDigits is the width of an epoch in a name, so that names sort by epoch.
	epochDigits = 20
	// maxListings limits the attempts of withRelisting.
	maxListings = 3
)

// tenant is the part of a store that belongs to one key.
type tenant struct {
	store *Store
	dir   string // "acme" in the examples above
}

// tenant returns the tenant with a lease's key. If the key has capital letters, its directory also has a
// hash, because file systems may ignore case.
func (s *Store) tenant(key string) tenant {
	dir := strings.TrimPrefix(key, s.service+"/")
	if dir != strings.ToLower(dir) {
		dir += fmt.Sprintf("%s%.16x", hashSeparator, sha256.Sum256([]byte(dir)))
	}
	return tenant{s, dir}
}

// key is the inverse of [Store.tenant].
func (t tenant) key() string {
	key, _, _ := strings.Cut(t.dir, hashSeparator)
	return t.store.service + "/" + key
}

// replicaDir returns the directory with the files of an epoch, which Litestream calls a replica.
func (t tenant) replicaDir(epoch uint64) string {
	return fmt.Sprintf("%s/%s/%0*d", dataDir, t.dir, epochDigits, epoch)
}

func (t tenant) fileName(f catalog.File) string {
	return path.Join(t.replicaDir(f.Epoch), t.store.objects.LevelDir(local.Level(f)), local.FileName(f))
}

func (t tenant) markerName(m catalog.Marker) string {
	return fmt.Sprintf("%s/%s/%0*d-%d-%d-%s",
		markersDir, t.dir, epochDigits, m.Epoch, m.Version.Epoch, m.Version.TXID, m.Cluster)
}

// parseName returns the tenant's directory and the epoch from the name of a file or a marker. Both have the form
// KIND/TENANT/EPOCH..., and the epoch is 0 for any other name.
func parseName(name string) (dir string, epoch uint64) {
	parts := strings.Split(name, "/")
	if len(parts) < 3 || len(parts[2]) < epochDigits {
		return "", 0
	}
	epoch, _ = strconv.ParseUint(parts[2][:epochDigits], 10, 64)
	return parts[1], epoch
}

// listing is what the store has for a tenant.
type listing struct {
	catalog.Catalog
	// tempFiles names the temporary files that former owners have left, by crashing during an upload.
	tempFiles []string
}

// add records o as a temporary file, a file or a marker. It ignores an object that no proxy has stored.
func (l *listing) add(t tenant, o objects.Object) {
	if strings.HasSuffix(o.Name, objects.TempSuffix) {
		l.tempFiles = append(l.tempFiles, o.Name)
	} else if f, isFile := t.parseFile(o); isFile {
		l.Files = append(l.Files, f)
	} else if m, isMarker := t.parseMarker(o); isMarker {
		l.Markers = append(l.Markers, m)
	}
}

// parseFile is the inverse of [tenant.fileName]. It accepts only a name that fileName would produce.
func (t tenant) parseFile(o objects.Object) (f catalog.File, ok bool) {
	f, ok = local.ParseFileName(path.Base(o.Name))
	_, f.Epoch = parseName(o.Name)
	f.Size = o.Size
	f.Time = o.Time
	return f, ok && o.Name == t.fileName(f)
}

// parseMarker is the inverse of [tenant.markerName]. It accepts only a name that markerName would produce.
func (t tenant) parseMarker(o objects.Object) (m catalog.Marker, ok bool) {
	_, _ = fmt.Sscanf(path.Base(o.Name), "%d-%d-%d-%s", &m.Epoch, &m.Version.Epoch, &m.Version.TXID, &m.Cluster)
	return m, o.Name == t.markerName(m)
}

// list returns the objects of the epochs above forgottenAt. The data up to that epoch counts as erased: see
// [holder.Lease.Forget].
//
// An owner may be uploading meanwhile, and stores each file before the marker that names it. Listing the markers
// first ensures that the result has no marker whose file was too new to be listed.
func (t tenant) list(ctx context.Context, forgottenAt uint64) (listing, error) {
	var l listing
	for _, dir := range []string{markersDir, dataDir} {
		err := t.store.objects.List(ctx, dir+"/"+t.dir, func(o objects.Object) {
			if _, epoch := parseName(o.Name); epoch > forgottenAt {
				l.add(t, o)
			}
		})
		if err != nil {
			return listing{}, err
		}
	}
	if l.Epoch() == 0 { // no objects: the tenant is new, unless the whole store is gone
		return l, t.store.checkManifest(ctx)
	}
	return l, nil
}

// listForNewOwner lists the objects for a new owner. It fails if the store has an epoch that is not below the
// owner's, or if another cluster is using the store: see [catalog.Catalog.Admits].
func (t tenant) listForNewOwner(ctx context.Context, held *holder.Lease) (listing, error) {
	l, err := t.list(ctx, held.ForgottenAtEpoch())
	if err != nil {
		return l, err
	}
	if l.Admits(t.store.clusterID, held.Epoch()) {
		return l, nil
	}

	// Find the cause. If the lease was lost, a later owner may have stored the objects. If it is still held, only
	// another cluster can have stored them.
	if err := held.Check(); err != nil {
		return l, err
	}
	return l, foreignError(l.Catalog)
}

// withRelisting repeats a restore that has found an object missing. A listing is not atomic, so it can have a
// gap while another process uploads or compacts.
func withRelisting(listAndRestore func() error) (err error) {
	for range maxListings {
		err = listAndRestore()
		if _, gap := errors.AsType[gapError](err); !gap {
			return err
		}
	}
	return corruptError(err)
}

// gapError means that an object which a restore needs is missing.
type gapError struct{ error }

// fetch opens a stored file.
func (t tenant) fetch(ctx context.Context, f catalog.File) (io.ReadCloser, error) {
	content, err := t.store.objects.Get(ctx, t.fileName(f))
	if errors.Is(err, objects.ErrNotFound) {
		return nil, gapError{err}
	}
	return content, err
}

// restore writes version v of the database to dir.
func (t tenant) restore(ctx context.Context, c catalog.Catalog, v catalog.Version, dir local.Dir) error {
	chain, err := c.Chain(v) // a file with the whole database, and the files with the changes since then
	if err != nil {
		return gapError{err}
	}
	return explainCorruption(dir.Restore(ctx, chain, t.fetch))
}

func explainCorruption(err error) error {
	if errors.Is(err, local.ErrCorrupt) {
		return corruptError(err)
	}
	return err
}

// marker returns the marker that says that the owner of held has had version v of the database.
func (t tenant) marker(held *holder.Lease, v catalog.Version) catalog.Marker {
	return catalog.Marker{Epoch: held.Epoch(), Version: v, Cluster: t.store.clusterID}
}

func (t tenant) putMarker(ctx context.Context, m catalog.Marker) error {
	return t.store.putBytes(ctx, t.markerName(m), nil)
}

// upload stores the file f of the local copy in dir.
func (t tenant) upload(ctx context.Context, dir local.Dir, f catalog.File) error {
	file, err := os.Open(dir.FilePath(f))
	if err != nil {
		return err
	}
	defer file.Close()
	return t.store.objects.Put(ctx, t.fileName(f), io.NewSectionReader(file, 0, f.Size))
}

// minGarbageMarkers is how many unneeded markers must pile up before a delete request is sent for markers alone. Each
// change of owner leaves one.
const minGarbageMarkers = 16

// garbage returns the objects to delete, and whether that is worth a request.
func (l listing) garbage(now time.Time, retention time.Duration) (garbage listing, due bool) {
	garbage = listing{Catalog: l.Garbage(now, retention), tempFiles: l.tempFiles}
	due = len(garbage.Files) > 0 || len(garbage.tempFiles) > 0 || len(garbage.Markers) >= minGarbageMarkers
	return garbage, due
}

// deleteGarbage deletes objects that are no longer needed. Their replacements, such as a compacted file, must already
// be in the store.
//
// It renews the lease first. If that succeeds, the key has had no later owner so far. Every later owner will
// therefore find the replacements, and will not need the garbage. So the deletions are harmless even if they are
// delayed until after the lease has expired.
func (t tenant) deleteGarbage(ctx context.Context, held *holder.Lease, garbage listing) error {
	if err := held.Renew(ctx); err != nil {
		return err
	}
	var names []string
	for _, f := range garbage.Files {
		names = append(names, t.fileName(f))
	}
	for _, m := range garbage.Markers {
		names = append(names, t.markerName(m))
	}
	return t.store.objects.Delete(ctx, append(names, garbage.tempFiles...))
}

// eraseForgotten deletes the objects of all epochs up to forgottenAt. It needs no lease, because no owner reads them.
func (t tenant) eraseForgotten(ctx context.Context, forgottenAt uint64) (erased int, err error) {
	l, err := t.list(ctx, forgottenAt)
	if err != nil {
		return 0, err
	}
	// If another cluster has written the latest epoch, the epochs of this cluster say nothing about the data.
	if l.IsForeign(t.store.clusterID) {
		return 0, foreignError(l.Catalog)
	}

	for _, dir := range []string{dataDir, markersDir} {
		var names []string
		err := t.store.objects.List(ctx, dir+"/"+t.dir, func(o objects.Object) {
			if _, epoch := parseName(o.Name); 0 < epoch && epoch <= forgottenAt {
				names = append(names, o.Name)
			}
		})
		if err == nil {
			err = t.store.objects.Delete(ctx, names)
		}
		if err != nil {
			return erased, err
		}
		erased += len(names)
	}
	return erased, nil
}
