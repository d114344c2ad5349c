package tenantdb

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file translates between the values of package catalog and the names of objects, which docs/reference/store.md
// specifies. An unfinished copy of a store should fail rather than pass for an older one, so the names that reveal a
// missing object sort before it: the notes and the index before the tenants, and markers before files.

const (
	indexDir   = "index"
	tenantsDir = "tenants"
	historyDir = "history"
	alarmsDir  = "alarms"

	erasureSuffix = "-erased"
)

// tenant is the part of a store that belongs to one key.
type tenant struct {
	store *Store
	key   string // SERVICE/KEY
	dir   string
}

// tenant returns the tenant with a lease's key. The prefix and the suffix of its directory keep it from the names that
// servers reserve, such as ".uploads" or "x.versions". The suffix is a hash, because file systems may ignore case.
func (s *Store) tenant(key string) tenant {
	name := strings.TrimPrefix(key, s.service+"/")
	return tenant{s, key, fmt.Sprintf("%s/t-%s-%.8x", tenantsDir, name, sha256.Sum256([]byte(name)))}
}

// tenantOf returns the tenant in whose directory an object is, under any root that has those.
func (s *Store) tenantOf(object string) (t tenant, ok bool) {
	root, rest, _ := strings.Cut(object, "/t-")
	dir, _, _ := strings.Cut(rest, "/")
	t = s.tenant(s.service + "/" + dir[:max(0, strings.LastIndexByte(dir, '-'))])
	return t, !strings.Contains(root, "/") && strings.HasPrefix(object, t.dirIn(root)+"/")
}

// dirIn returns the tenant's directory in tenantsDir, historyDir or alarmsDir.
func (t tenant) dirIn(root string) string { return root + t.dir[len(tenantsDir):] }

func (t tenant) indexName() string {
	return fmt.Sprintf("%s/%x", indexDir, sha256.Sum256([]byte(strings.TrimPrefix(t.key, t.store.service+"/"))))
}

func (t tenant) fileName(f catalog.File) string { return t.dir + "/" + local.FileName(f) }

func (t tenant) markerName(m catalog.Marker) string {
	if m.Erasure {
		return fmt.Sprintf("%s/epoch-%v%s", t.dir, m.Epoch, erasureSuffix)
	}
	return fmt.Sprintf("%s/epoch-%v-at-%v", t.dir, m.Epoch, m.Version)
}

// parseFile is the inverse of [tenant.fileName].
func (t tenant) parseFile(name string) (f catalog.File, ok bool) {
	return local.ParseFileName(strings.TrimPrefix(name, t.dir+"/"))
}

// parseMarker is the inverse of [tenant.markerName].
func (t tenant) parseMarker(name string) (m catalog.Marker, ok bool) {
	epoch, version, _ := strings.Cut(strings.TrimPrefix(name, t.dir+"/epoch-"), "-at-")
	epoch, m.Erasure = strings.CutSuffix(epoch, erasureSuffix)
	m.Epoch, _ = catalog.ParseEpoch(epoch)
	m.Version, _ = catalog.ParseVersion(version)
	return m, !m.Version.Epoch.After(m.Epoch) && name == t.markerName(m)
}

// epochOf returns the epoch that has stored a file, a marker or the temporary file for one. ok is false for any other
// object.
func (t tenant) epochOf(name string) (epoch catalog.Epoch, ok bool) {
	name = objects.FinalName(name)
	if f, isFile := t.parseFile(name); isFile {
		return f.Version.Epoch, true
	}
	m, ok := t.parseMarker(name)
	return m.Epoch, ok
}

// groupOf returns the group of a key's local copies; see [local.Dir.RejectSiblings] and [local.GroupInUse]. Another
// cluster can have the same key.
func (s *Store) groupOf(key string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(s.bound.Store+"/"+key)))
}
