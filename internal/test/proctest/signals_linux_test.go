package proctest_test

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

// ignoringEnv makes the test binary call DefaultSignals and print the signals that its child ignores.
const ignoringEnv = "PROCTEST_IGNORING"

func TestMain(m *testing.M) {
	if os.Getenv(ignoringEnv) != "" {
		proctest.DefaultSignals()
		child := exec.Command("grep", "SigIgn", "/proc/self/status")
		child.Stdout = os.Stdout
		if err := child.Run(); err != nil {
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// A process inherits the signals that its parent ignores. DefaultSignals must break that chain:
//
//	sh                ignores some signals, and replaces itself with
//	this test binary  which calls DefaultSignals (see TestMain), and starts
//	grep              which prints its own mask of ignored signals. None of them may be left in it.
func TestDefaultSignalsAppliesToChildren(t *testing.T) {
	for _, ignored := range []string{"HUP", "HUP INT QUIT TERM"} {
		parent := exec.Command("sh", "-c", `trap "" $IGNORED; exec "$0"`, os.Args[0])
		parent.Env = append(os.Environ(), ignoringEnv+"=1", "IGNORED="+ignored)
		out, err := parent.CombinedOutput()
		if err != nil {
			t.Fatalf("running the parent process: %v: %s", err, out)
		}
		mask, found := strings.CutPrefix(strings.TrimSpace(string(out)), "SigIgn:\t")
		signals, err := strconv.ParseUint(mask, 16, 64)
		if !found || err != nil {
			t.Fatalf("parsing the SigIgn mask in %q: %v", out, err)
		}
		// Check only the signals that a shell or nohup ignores. Some CI runners also ignore the pthread signals.
		for _, s := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
			if signals&(1<<(s-1)) != 0 { // bit 0 stands for signal 1
				t.Errorf("started with %q ignored, its child ignores %v", ignored, s)
			}
		}
	}
}
