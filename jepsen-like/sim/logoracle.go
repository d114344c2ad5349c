package sim

import (
	"fmt"
	"hash/fnv"
	"sync"

	"github.com/hashicorp/raft"
)

// logOracle knows what all nodes have ever written into their logs, and notices if two
// have written different entries under one index and term. That must never be: raft
// takes such logs for the same, for ever, and whether it can be seen in the state, then
// or ever, is luck.
type logOracle struct {
	mu      sync.Mutex
	entries map[logPosition]uint64 // to the hash of the content
}

type logPosition struct{ index, term uint64 }

func newLogOracle() *logOracle { return &logOracle{entries: map[logPosition]uint64{}} }

// note takes entries in and returns what is wrong with them, "" if nothing is.
func (o *logOracle) note(entries []*raft.Log) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range entries {
		h := fnv.New64a()
		_, _ = h.Write([]byte{byte(e.Type)})
		_, _ = h.Write(e.Data)
		at := logPosition{e.Index, e.Term}
		if known, ok := o.entries[at]; ok && known != h.Sum64() {
			return fmt.Sprintf("entry %d of term %d (%v) is another than elsewhere", e.Index, e.Term, e.Type)
		}
		o.entries[at] = h.Sum64()
	}
	return ""
}
