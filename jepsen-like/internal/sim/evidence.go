package sim

import (
	"fmt"
	"strconv"
	"sync"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// evidence counts how often a run looked for each event of [Check], so that the absence of the
// event means something. It is safe for concurrent use.
type evidence struct {
	mu     sync.Mutex
	counts map[string]int
}

// evidencePrefix precedes the event in the keys of [history.Info.Options].
const evidencePrefix = "examined for "

func (e *evidence) add(event string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.counts == nil {
		e.counts = map[string]int{}
	}
	e.counts[event]++
}

// options returns the counts in the form that [examined] reads.
func (e *evidence) options() map[string]string {
	e.mu.Lock()
	defer e.mu.Unlock()
	options := map[string]string{}
	for event, n := range e.counts {
		options[evidencePrefix+event] = strconv.Itoa(n)
	}
	return options
}

func examined(run history.Run, event string) int {
	n, _ := strconv.Atoi(run.Info.Options[evidencePrefix+event]) // 0 if absent
	return n
}

// expect counts evidence for an event of [Check], and records the event unless ok.
func (c *Cluster) expect(event string, ok bool, format string, args ...any) {
	c.evidence.add(event)
	if !ok && c.options.Recorder != nil {
		c.options.Recorder.AddEvent(history.NodeEvent{What: event, At: c.Now(), Detail: fmt.Sprintf(format, args...)})
	}
}
