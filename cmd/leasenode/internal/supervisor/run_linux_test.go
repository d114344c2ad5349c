package supervisor

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// "leasenode lock" runs its command through a child process, the "guard". If the guard dies, lock takes over and kills
// the command itself. That must work even if the guard has died before it could tell lock that the command has started.
//
// A shell stands in for the guard, because a real one cannot be stopped at that point.
func TestTakeOverBeforeTheStartIsReported(t *testing.T) {
	adoptOrphans()
	var printed strings.Builder // by lock
	// takeOver runs a guard that executes script and kills itself, and lets lock take over from it. The lease counts as
	// fenced. It returns the output of script.
	takeOver := func(script string) (output string) {
		t.Helper()
		var out strings.Builder
		g := &guardProcess{
			command:         Command{Args: []string{"job"}, Print: func(format string, args ...any) { fmt.Fprintf(&printed, format, args...) }},
			cmd:             exec.Command("sh", "-c", script+"\nkill -KILL $$"),
			killedAsOverdue: true,
			fenceErr:        &lease.FencedError{},
		}
		g.cmd.Stdout = &out
		require.NoError(t, g.cmd.Start())
		if _, stopped := errors.AsType[*StoppedError](g.takeOver()); !stopped {
			t.Error("the command is not reported as stopped")
		}
		return out.String()
	}

	// The guard has started nothing, so lock must not claim to have killed anything.
	takeOver("")
	if printed.Len() != 0 {
		t.Errorf("lock printed %q, want nothing before the command starts", &printed)
	}

	// The guard has started a process, even in another process group. lock must find it and kill it.
	var pid int
	_, err := fmt.Sscan(takeOver("setsid sleep 3000 >/dev/null & echo $!"), &pid)
	require.NoError(t, err)
	if syscall.Kill(pid, syscall.SIGKILL) == nil {
		t.Errorf("process %d is still running", pid)
	}
	if !strings.Contains(printed.String(), "killed job") {
		t.Errorf("lock did not report killing the command: %q", &printed)
	}
}
