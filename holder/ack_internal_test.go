package holder

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// The timing proof and the clients in other languages must use the same margins as this package. The test derives them
// from a lease that is granted at time 0, and looks for them in the source of the others. With a TTL of 10 s:
//
//	 8 s   the deadline, when work is told to stop   the margin is 1/5 of the TTL
//	 9 s   the hard deadline, when it is killed      1/2 of the margin is left
//	10 s   the lease expires
func TestTimingProofUsesTheMarginsOfTheCode(t *testing.T) {
	c := Config{TTL: 10 * time.Second}.withDefaults()
	state := core.New(core.Config{Timing: c.timing(), Emit: func(core.Update) {}})
	l := &core.Lease{}
	require.True(t, state.Grant(l, core.Acquire{TTL: c.TTL}, lease.Result{Remaining: c.TTL}))
	deadline := state.View(l).Deadline
	hardDeadline := c.timing().UntilHardDeadline(core.Held, deadline)
	margin := c.TTL - deadline
	marginDivisor := c.TTL.Seconds() / margin.Seconds()
	hardDivisor := margin.Seconds() / (c.TTL - hardDeadline).Seconds()
	for _, want := range []struct{ path, text string }{
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun default-margin () Real (/ 1.0 %v.0))", marginDivisor)},
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun hard-share () Real (/ 1.0 %v.0))", hardDivisor)},
		{"../clients/typescript/src/holder.ts", fmt.Sprintf("{ marginMs = ttlMs / %v,", marginDivisor)},
		{"../clients/python/src/leasenode/_holder.py", fmt.Sprintf("margin=ttl / %v if", marginDivisor)},
	} {
		source, err := os.ReadFile(want.path)
		require.NoError(t, err)
		if !strings.Contains(string(source), want.text) {
			t.Errorf("%s does not contain %q", want.path, want.text)
		}
	}
}

// deadlineWith first reads the lease's state (its view), and then the session's deadline. If the lease leaves the
// session between those two reads, the result must be the lease's own deadline of 2 s, and not the session's hour.
func TestDetachedLeaseNeverGetsALaterSessionDeadline(t *testing.T) {
	l := new(Lease)
	l.view.Store(&core.View{Attached: true, Deadline: time.Second})
	_, deadline := l.deadlineWith(func() int64 {
		// This is the second read. Just before it, a renewal detaches the lease, and then extends the session.
		l.view.Store(&core.View{Deadline: 2 * time.Second})
		return int64(time.Hour)
	})
	require.Equal(t, 2*time.Second, deadline)
}
