package catalog

import (
	"cmp"
	"slices"
	"time"
)

// Each upload adds a file to the chain, so without merging, restores would become ever slower. A merge can reach the
// store arbitrarily late. If those of two owners could overlap, later owners would choose different chains, and delete
// each other's files. So only two kinds of merge may include files of earlier epochs:
//
//   - One that gives a snapshot, which needs no other file.
//   - An epoch's first upload, which the next owner's marker excludes if it is late.

const (
	// minUploads is how many uploads are worth a merge. A restore downloads that many at once.
	minUploads = 32
	// maxUploads limits the files that one merge opens, after uploads have piled up.
	maxUploads = 256
	// maxInherited is how many files of earlier epochs are worth a new snapshot.
	maxInherited = 64
	// smallBytes takes no longer to upload than one page.
	smallBytes = 64 << 10
	// negligibleBytes is an amount of storage that is not worth saving.
	negligibleBytes = 1 << 20

	// maxSnapshotAge limits how long a database that is written to depends on one snapshot, which also keeps the
	// rows that were deleted since.
	maxSnapshotAge = 7 * 24 * time.Hour
	// maxAgeWithoutSpare replaces it unless [Catalog.HasExactSpare].
	maxAgeWithoutSpare = time.Hour
)

// Owner is what [Compaction] needs to know besides the chain.
type Owner struct {
	Epoch         Epoch
	DatabaseBytes int64
	NeedsSpare    bool
	SnapshotAge   time.Duration // since its last upload
}

func (o Owner) wantsSnapshot(chain []File, inherited int) bool {
	isOld := o.SnapshotAge > maxSnapshotAge || (o.NeedsSpare && o.SnapshotAge > maxAgeWithoutSpare)
	// After large writes, or if the database has shrunk, the chain can be much larger than the database.
	return isOld || inherited > maxInherited || Bytes(chain) > 2*o.DatabaseBytes+negligibleBytes
}

// Compaction returns the consecutive files of a chain that its owner should now merge in the background, or nil.
//
// This is size-tiered compaction: the recent uploads are merged with every older file that is at most twice as large as
// all that follows it. Apart from those uploads, an epoch therefore has a logarithmic number of files, and a page is
// rewritten a logarithmic number of times.
func Compaction(chain []File, o Owner) []File {
	own := slices.IndexFunc(chain, func(f File) bool { return f.Version.Epoch == o.Epoch })
	if own < 0 || len(chain) < 2 {
		return nil
	}

	// Find the recent uploads: the files at the end that have one upload each.
	first := len(chain)
	for first > own+1 && chain[first-1].Base.TXID+1 == chain[first-1].Version.TXID {
		first--
	}

	end := min(len(chain), first+maxUploads)
	if o.wantsSnapshot(chain, own) {
		return chain[:end]
	}
	if end-first < minUploads {
		return nil
	}

	// Extend the merge to older files. For example, 1 MB of uploads takes in a preceding file of 2 MB, and those 3
	// MB take in one of 5 MB, but the resulting 8 MB leave a snapshot of 100 MB alone.
	for first > own && chain[first-1].Size <= 2*Bytes(chain[first:end]) {
		first--
	}
	return chain[first:end]
}

// Absorbed returns the files at the end of a chain that an upload should include. Only an epoch's first upload has any.
// That keeps the chain short if each epoch writes little.
func Absorbed(chain []File, upload File) []File {
	if upload.Base.Epoch == upload.Version.Epoch {
		return nil
	}
	first := len(chain)
	for absorbed := int64(0); first > 0 && len(chain)-first < maxUploads; first-- {
		size := chain[first-1].Size
		if size > max(2*(absorbed+upload.Size), smallBytes) || absorbed+size > negligibleBytes {
			break
		}
		absorbed += size
	}
	return slices.Clone(chain[first:])
}

// Insert adds an upload or a merged file to a chain, and removes the files that it includes.
func Insert(chain []File, f File) []File {
	chain = slices.DeleteFunc(chain, func(g File) bool {
		return f.Base.TXID <= g.Base.TXID && g.Version.TXID <= f.Version.TXID
	})
	i, _ := slices.BinarySearchFunc(chain, f, func(g, f File) int { return cmp.Compare(g.Base.TXID, f.Base.TXID) })
	return slices.Insert(chain, i, f)
}
