package catalog

import (
	"time"
)

// Garbage returns the objects that neither the head nor the retained history needs. It returns none if the head
// cannot be restored. A wrong value of now can cost history, but never the head.
//
// Only the owner of the highest epoch may delete the garbage, and only if it has confirmed its lease after every
// object in c was stored. Each later owner is then sure to find the objects that replace the garbage.
func (c Catalog) Garbage(now time.Time, retention time.Duration) Catalog {
	chain, err := c.Chain(c.Head())
	if err != nil {
		return Catalog{}
	}
	needed := Catalog{Files: c.retainedFiles(chain, now, retention)}

	// Markers are needed for the highest epoch, and for each epoch that still has files.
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
