package lockrun

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// TestTakeOverBeforeTheStartIsReported has a guard die between starting the command and saying
// so. A shell stands for the guard, since a real one cannot be stopped just there.
func TestTakeOverBeforeTheStartIsReported(t *testing.T) {
	adoptOrphans()
	var printed strings.Builder
	takeOver := func(script string) (output string) {
		t.Helper()
		var out strings.Builder
		g := &guardProcess{
			command: Command{Args: []string{"job"}, Print: func(format string, args ...any) { fmt.Fprintf(&printed, format, args...) }},
			cmd:     exec.Command("sh", "-c", script+"\nkill -KILL $$"),
			overdue: true, fenced: &lease.FencedError{},
		}
		g.cmd.Stdout = &out
		if err := g.cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if _, stopped := errors.AsType[*StoppedError](g.takeOver()); !stopped {
			t.Error("the command is not reported as stopped")
		}
		return out.String()
	}

	takeOver("")
	if printed.Len() != 0 {
		t.Errorf("nothing was started, and lock says: %s", &printed)
	}

	var pid int
	if _, err := fmt.Sscan(takeOver("setsid sleep 100 >/dev/null & echo $!"), &pid); err != nil {
		t.Fatal(err)
	}
	if syscall.Kill(pid, syscall.SIGKILL) == nil {
		t.Errorf("process %d is left", pid)
	}
	if !strings.Contains(printed.String(), "killed job") {
		t.Errorf("lock does not say that it has killed the command: %q", &printed)
	}
}
