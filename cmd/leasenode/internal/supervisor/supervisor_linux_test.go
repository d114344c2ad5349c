package supervisor

import (
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// A service that is killed while it drains has not finished, even if its script has exited with 0.
func TestKillReportsFenceOnlyWhileDraining(t *testing.T) {
	stopping := newShutdown(syscall.SIGTERM, scopeProcess)
	for name, c := range map[string]struct {
		supervisor
		fenced bool
	}{
		"draining":              {supervisor{tree: processTree{shutdown: stopping}}, true},
		"finished":              {supervisor{}, false},
		"finished, then fenced": {supervisor{tree: processTree{shutdown: stopping}, lastStop: doFence}, false},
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
