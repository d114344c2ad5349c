package tenantdb

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file names and lists the entries of a tenant's [catalog.Archive]. An entry's name has all that a decision needs,
// so a copy of the store has the same history.

const (
	logSuffix = ".tar.gz"
	gapSuffix = "-gap"
)

func (t tenant) entryName(e catalog.Entry) string {
	period := fmt.Sprintf("%d-%d", e.Began.UnixMilli(), e.Ended.UnixMilli())
	var name string
	switch e.Kind {
	case catalog.Summary:
		name = local.FileName(e.File())
	case catalog.Log:
		name = fmt.Sprintf("log-%v-%s-from-%v%s", e.Version, period, e.From, logSuffix)
	case catalog.Base:
		name = fmt.Sprintf("base-%v-%s", e.Version, period)
	case catalog.Origin:
		name = fmt.Sprintf("origin-%v-%s-ran-%d", e.Version, period, e.Run.Milliseconds())
	}
	if e.Gap {
		name += gapSuffix
	}
	return t.dirIn(historyDir) + "/" + name
}

// parseEntry is the inverse of [tenant.entryName].
func (t tenant) parseEntry(object string) (e catalog.Entry, ok bool) {
	name := strings.TrimPrefix(object, t.dirIn(historyDir)+"/")
	if f, isFile := local.ParseFileName(name); isFile {
		return catalog.Entry{Kind: catalog.Summary, From: f.Base, Version: f.Version}, true
	}
	name, hasGap := strings.CutSuffix(strings.TrimSuffix(name, logSuffix), gapSuffix)
	var parts [6]string
	copy(parts[:], strings.Split(name, "-"))
	milliseconds := func(text string) int64 {
		n, _ := strconv.ParseInt(text, 10, 64)
		return n
	}
	e.Version, _ = catalog.ParseVersion(parts[1])
	e.Began, e.Ended = time.UnixMilli(milliseconds(parts[2])), time.UnixMilli(milliseconds(parts[3]))
	switch parts[0] {
	case "log":
		e.Kind = catalog.Log
		e.From, _ = catalog.ParseVersion(parts[5])
	case "base":
		e.Kind, e.Gap = catalog.Base, hasGap
	case "origin":
		e.Kind, e.Gap, e.Run = catalog.Origin, hasGap, time.Duration(milliseconds(parts[5]))*time.Millisecond
	default:
		return e, false
	}
	return e, e.From.Compare(e.Version) < 0 && object == t.entryName(e)
}

// archiveListing is what the store has of a tenant's archive. It ignores the objects that no proxy has stored.
type archiveListing struct {
	entries catalog.Archive
	// tempFiles names the temporary files of uploads to a directory.
	tempFiles []string
	// forgotten names the objects of the epochs up to the tenant's floor.
	forgotten []string
}

func (l *archiveListing) add(t tenant, o objects.Object, floor catalog.Epoch) {
	e, known := t.parseEntry(objects.FinalName(o.Name))
	switch {
	case !known:
	case !e.Version.Epoch.After(floor):
		l.forgotten = append(l.forgotten, o.Name)
	case objects.FinalName(o.Name) != o.Name:
		l.tempFiles = append(l.tempFiles, o.Name)
	default:
		e.Size = o.Size
		l.entries = append(l.entries, e)
	}
}

func (t tenant) listArchive(ctx context.Context, floor catalog.Epoch) (l archiveListing, err error) {
	err = t.store.objects.List(ctx, t.dirIn(historyDir), func(o objects.Object) { l.add(t, o, floor) })
	if err != nil {
		return l, fmt.Errorf("list the history in %s: %w", t.dirIn(historyDir), err)
	}
	l.entries = l.entries.With()
	return l, nil
}

// listArchives visits each tenant that has an archive, as [Store.listTenants] does.
func (s *Store) listArchives(ctx context.Context, floor func(key string) catalog.Epoch, visit func(tenant, archiveListing)) error {
	return listByTenant(ctx, s, historyDir,
		func(t tenant, l *archiveListing, o objects.Object) { l.add(t, o, floor(t.key)) },
		func(t tenant, l archiveListing) {
			l.entries = l.entries.With()
			visit(t, l)
		})
}

// deleteEntries deletes entries, and other objects by their names.
func (t tenant) deleteEntries(ctx context.Context, entries catalog.Archive, names ...string) error {
	for _, e := range entries {
		names = append(names, t.entryName(e))
	}
	if len(names) == 0 {
		return nil
	}
	return t.store.objects.Delete(ctx, names)
}
