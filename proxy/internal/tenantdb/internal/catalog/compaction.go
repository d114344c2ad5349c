package catalog

import (
	"cmp"
	"slices"
)

const (
	// minUploads is how many uploads are worth a compaction. A restore downloads that many at once.
	minUploads = 32
	// maxUploads limits the files that one compaction opens, after uploads have piled up.
	maxUploads = 256
	// negligibleBytes is an amount of storage that is not worth saving.
	negligibleBytes = 1 << 20
)

// Compaction returns the consecutive files of a chain that should be merged into one now, or nil.
//
// A chain is the files that restore a database: a snapshot, followed by files with the changed pages. A file covers the
// uploads from Min to Max. Each upload adds a file, so without merging, restores would become ever slower.
//
// This is size-tiered compaction: the recent uploads are merged with every older file that is at most twice as large as
// all that follows it. Apart from those uploads, a chain therefore has a logarithmic number of files, and a page is
// rewritten a logarithmic number of times.
func Compaction(chain []File, databaseBytes int64) []File {
	if len(chain) < 2 {
		return nil
	}

	// Find the recent uploads: the files at the end that have one upload each. chain[0] is the snapshot.
	first := len(chain)
	for first > 1 && chain[first-1].Min == chain[first-1].Max {
		first--
	}

	end := min(len(chain), first+maxUploads)
	// After large writes, or if the database has shrunk, the chain can be much larger than the database. Merge it
	// from its beginning, which gives a new snapshot.
	if totalSize(chain) > 2*databaseBytes+negligibleBytes {
		return chain[:end]
	}
	if end-first < minUploads {
		return nil
	}

	// Extend the merge to older files. For example, 1 MB of uploads takes in a preceding file of 2 MB, and those 3
	// MB take in one of 5 MB, but the resulting 8 MB leave a snapshot of 100 MB alone.
	for first > 0 && chain[first-1].Size <= 2*totalSize(chain[first:end]) {
		first--
	}
	return chain[first:end]
}

// Insert adds an upload or a compacted file to a chain, and removes the files that it includes.
func Insert(chain []File, f File) []File {
	chain = slices.DeleteFunc(chain, func(g File) bool { return f.Min <= g.Min && g.Max <= f.Max })
	i, _ := slices.BinarySearchFunc(chain, f, func(g, f File) int { return cmp.Compare(g.Min, f.Min) })
	return slices.Insert(chain, i, f)
}
