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

// The guard dies after starting the command, but before reporting it. A shell stands in for the
// guard, because a real one cannot be stopped at that point.
func TestTakeOverBeforeTheStartIsReported(t *testing.T) {
	adoptOrphans()
	var printed strings.Builder
	takeOver := func(script string) (output string) {
		t.Helper()
		var out strings.Builder
		g := &guardProcess{
			command:         Command{Args: []string{"job"}, Print: func(format string, args ...any) { fmt.Fprintf(&printed, format, args...) }},
			cmd:             exec.Command("sh", "-c", script+"\nkill -KILL $$"),
			killedAsOverdue: true, fenceErr: &lease.FencedError{},
		}
		g.cmd.Stdout = &out
		require.NoError(t, g.cmd.Start())
		if _, stopped := errors.AsType[*StoppedError](g.takeOver()); !stopped {
			t.Error("the command is not reported as stopped")
		}
		return out.String()
	}

	takeOver("")
	if printed.Len() != 0 {
		t.Errorf("lock printed %q, want nothing before the command starts", &printed)
	}

	var pid int
	_, err := fmt.Sscan(takeOver("setsid sleep 100 >/dev/null & echo $!"), &pid)
	require.NoError(t, err)
	if syscall.Kill(pid, syscall.SIGKILL) == nil {
		t.Errorf("process %d is still running", pid)
	}
	if !strings.Contains(printed.String(), "killed job") {
		t.Errorf("lock did not report killing the command: %q", &printed)
	}
}
