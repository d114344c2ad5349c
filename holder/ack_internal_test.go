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

// The default margin is a fifth of the TTL, and the hard deadline is halfway through it. This test derives both
// fractions from the code, and checks that the timing proof and the clients in other languages agree.
func TestTimingProofUsesTheMarginsOfTheCode(t *testing.T) {
	c := Config{TTL: 10 * time.Second}.withDefaults()
	state := core.New(core.Config{Timing: c.timing(), Emit: func(core.Update) {}})
	l := &core.Lease{}
	require.True(t, state.Grant(l, core.Acquire{TTL: c.TTL}, lease.Result{Remaining: c.TTL}))
	margin, hard := c.TTL-state.View(l).Deadline, c.TTL-c.timing().UntilHardDeadline(core.Held, state.View(l).Deadline)
	divisor := c.TTL.Seconds() / margin.Seconds()
	for _, want := range []struct{ path, text string }{
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun default-margin () Real (/ 1.0 %v.0))", divisor)},
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun hard-share () Real (/ 1.0 %v.0))", margin.Seconds()/hard.Seconds())},
		{"../clients/typescript/src/holder.ts", fmt.Sprintf("{ marginMs = ttlMs / %v,", divisor)},
		{"../clients/python/src/leasenode/_holder.py", fmt.Sprintf("margin=ttl / %v if", divisor)},
	} {
		source, err := os.ReadFile(want.path)
		require.NoError(t, err)
		if !strings.Contains(string(source), want.text) {
			t.Errorf("%s does not contain %q", want.path, want.text)
		}
	}
}

func TestDetachedLeaseNeverGetsALaterSessionDeadline(t *testing.T) {
	l := new(Lease)
	l.view.Store(&core.View{Attached: true, Deadline: time.Second})
	_, deadline := l.deadlineWith(func() int64 {
		// Between the reader's steps, a renewal detaches the lease, and then extends the session.
		l.view.Store(&core.View{Deadline: 2 * time.Second})
		return int64(time.Hour)
	})
	require.Equal(t, 2*time.Second, deadline)
}
