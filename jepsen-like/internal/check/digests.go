package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// digests compares the state digests that nodes reported for the same index.
func digests(s *subject, result *checkResult) {
	first := map[uint64]history.Digest{}
	nodes := map[uint64]map[string]bool{}
	for _, d := range s.run.Digests {
		result.Examined++
		before, known := first[d.Index]
		if !known {
			first[d.Index] = d
			nodes[d.Index] = map[string]bool{}
		}
		nodes[d.Index][d.Node] = true
		if known && before.Sum != d.Sum {
			result.violation(Violation{
				Text: fmt.Sprintf("state diverged at index %d: node %q has digest %s, node %q has %s",
					d.Index, before.Node, before.Sum, d.Node, d.Sum),
			})
		}
	}

	compared := 0
	for _, index := range slices.Sorted(maps.Keys(nodes)) {
		if len(nodes[index]) > 1 {
			compared++
		}
	}

	if compared == 0 {
		result.inconclusive("no two nodes reported a digest for the same index")
		return
	}
	result.note("compared at %d indexes", compared)
}
