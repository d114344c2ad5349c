package catalog

import (
	"slices"
)

// Not every older version is an ancestor of the head:
//
//	epoch 7   1 - 2 - 3 - 4
//	                  |
//	epoch 8           4 - 5   (the head)
//
// Epoch 8 has started from upload 3 of epoch 7, so upload 4 of epoch 7 is a stray.

// link is an object that proves that an epoch descends from a version of an earlier one: a marker, such as that of its
// origin, or a file with such a base.
type link struct {
	Marker
	file *File // nil for a marker
}

// lineage has the known ancestors of a version, and that version. For each epoch, it has the last such upload.
type lineage map[Epoch]uint64

func (l lineage) includes(v Version) bool { return v.TXID <= l[v.Epoch] }

// ancestors returns the lineage of v, and the links that prove it, newest first.
func (c Catalog) ancestors(v Version) (lineage, []link) {
	var links []link
	for _, m := range c.Markers {
		links = append(links, link{Marker: m})
	}
	for i, f := range c.Files {
		links = append(links, link{Marker{Epoch: f.Version.Epoch, Version: f.Base}, &c.Files[i]})
	}
	slices.SortStableFunc(links, func(a, b link) int { return b.Epoch.Compare(a.Epoch) })

	l := lineage{v.Epoch: v.TXID}
	var proof []link
	for _, next := range links {
		leadsBack := !next.Version.IsZero() && next.Epoch.After(next.Version.Epoch)
		inLineage := l[next.Epoch] > 0 && (next.file == nil || l.includes(next.file.Version))
		if leadsBack && inLineage {
			l[next.Version.Epoch] = max(l[next.Version.Epoch], next.Version.TXID)
			proof = append(proof, next)
		}
	}
	return l, proof
}

// Descends reports whether v is known to be ancestor, or a descendant of it.
func (c Catalog) Descends(v, ancestor Version) bool {
	l, _ := c.ancestors(v)
	return l.includes(ancestor)
}

// History returns the head and its ancestors, as far as they can be restored, oldest first. Each version is represented
// by the last file of its chain.
func (c Catalog) History() []File {
	l, _ := c.ancestors(c.Head())
	return l.filter(c.steps().restorable())
}

func (l lineage) filter(files []File) []File {
	return slices.DeleteFunc(files, func(f File) bool { return !l.includes(f.Version) })
}

// ofFiles returns the part of l for which there are files.
func (l lineage) ofFiles(files []File) lineage {
	part := lineage{}
	for _, f := range l.filter(slices.Clone(files)) {
		part[f.Version.Epoch] = max(part[f.Version.Epoch], f.Version.TXID)
	}
	return part
}

// Strays returns the last version of each series of strays, newest first.
func (c Catalog) Strays() (last []Version) {
	rest := slices.Clone(c.Files)
	for v := c.Head(); ; {
		l, _ := c.ancestors(v)
		rest = slices.DeleteFunc(rest, func(f File) bool { return l.includes(f.Version) })
		if len(rest) == 0 {
			return last
		}
		v = Catalog{Files: rest}.Head()
		last = append(last, v)
	}
}

// Spare returns the chain of the newest version in the history that does not need a snapshot, or nil. If that snapshot
// was merged from stored files, the spare restores the head itself.
func (c Catalog) Spare(snapshot File) []File {
	if snapshot.Version.TXID == 1 { // earlier versions are those of a database that an import has replaced
		return nil
	}
	l, _ := c.ancestors(c.Head())
	others := c.WithoutFile(snapshot).steps()
	history := l.filter(others.restorable())
	if len(history) == 0 {
		return nil
	}
	chain, _ := others.chain(history[len(history)-1].Version)
	return chain
}

// HasExactSpare reports whether the head can be restored without a snapshot.
func (c Catalog) HasExactSpare(snapshot File) bool {
	_, err := c.WithoutFile(snapshot).Chain(c.Head())
	return err == nil
}
