package supervisor

import (
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// The user's command, such as a script, has exited with 0, but has left processes behind, which the supervisor now
// kills. It must tell "leasenode lock" (with msgFenced) only if that interrupts their work:
//
//   - "draining": they were told to stop, and are still shutting down. The kill interrupts them.
//   - "finished": nobody told them to stop, so the command's exit means that the work is done.
//   - "finished, then fenced": the supervisor has fenced before, and has reported any interruption then.
func TestKillReportsFenceOnlyWhileDraining(t *testing.T) {
	toldToStop := processTree{shutdown: newShutdown(syscall.SIGTERM, scopeProcess)}
	for name, c := range map[string]struct {
		supervisor
		fenced bool
	}{
		"draining":              {supervisor: supervisor{tree: toldToStop}, fenced: true},
		"finished":              {supervisor: supervisor{}, fenced: false},
		"finished, then fenced": {supervisor: supervisor{tree: toldToStop, lastStop: doFence}, fenced: false},
	} {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		c.toLock = w
		c.tree.noteExit(0)
		c.reportKill()
		_ = w.Close()
		sent, _ := io.ReadAll(r)
		_ = r.Close()
		if strings.Contains(string(sent), string(msgFenced)) != c.fenced {
			t.Errorf("%s: the guard sent %q; want a fence: %t", name, sent, c.fenced)
		}
	}
}
