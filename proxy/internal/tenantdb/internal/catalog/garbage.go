package catalog

import (
	"time"
)

// Garbage returns the stored objects of a tenant that can be deleted. They are needed neither to restore the current
// version of its database, the "head", nor for the earlier versions that are kept for the retention period. It returns
// none if the head cannot be restored. A wrong value of now can cost earlier versions, but never the head.
//
// Only the owner of the highest epoch may delete the garbage, and only in this order:
//
//  1. Every object in c is stored, including the merged files that replace older ones.
//  2. The owner confirms its lease. So no later owner has started yet, and each will find the merged files.
//  3. The owner deletes the garbage.
func (c Catalog) Garbage(now time.Time, retention time.Duration) Catalog {
	chain, err := c.Chain(c.Head()) // the files that restore the head
	if err != nil {
		return Catalog{}
	}
	needed := Catalog{Files: c.retainedFiles(chain, now, retention)}

	// A marker records which version the owner of an epoch has had. Keep those of the highest epoch, and of each epoch
	// that still has files.
	epochs := map[uint64]bool{c.Epoch(): true}
	for _, f := range needed.Files {
		epochs[f.Epoch] = true
	}

	for _, m := range c.Markers {
		if epochs[m.Epoch] {
			needed.Markers = append(needed.Markers, m)
		}
	}
	return c.Without(needed)
}
