package sim

import (
	"fmt"
	"strconv"
	"sync"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// checkCounter counts how often a run has made each check. A check is identified by the event that it records
// when it fails. With the counts, [Check] can tell a check that passed from one that never ran. It is safe
// for concurrent use.
type checkCounter struct {
	mu     sync.Mutex
	counts map[string]int
}

// The counts reach [Check] in the map [history.Info.Options]. Each key is evidencePrefix and an event.
const evidencePrefix = "examined for "

// count records that the check for event was made once.
func (c *checkCounter) count(event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[string]int{}
	}
	c.counts[event]++
}

// options returns the counts in the form that [examined] reads.
func (c *checkCounter) options() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	options := map[string]string{}
	for event, n := range c.counts {
		options[evidencePrefix+event] = strconv.Itoa(n)
	}
	return options
}

// examined returns how often a finished run has made the check for event.
func examined(run history.Run, event string) int {
	n, _ := strconv.Atoi(run.Info.Options[evidencePrefix+event]) // 0 if absent
	return n
}

// expect counts one check. If ok is false, it records event with the formatted message as a violation.
func (c *Cluster) expect(event string, ok bool, format string, args ...any) {
	c.checks.count(event)
	if !ok && c.options.Recorder != nil {
		c.options.Recorder.AddEvent(history.NodeEvent{What: event, At: c.Now(), Detail: fmt.Sprintf(format, args...)})
	}
}
