package supervisor

import (
	"bufio"
	"io"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// Here lock does nothing once the command has started, as if it were killed or suspended. Each process of the job
// ignores the signals that it can, and keeps a pipe open until it ends.
func TestKernelEndsTheGroupOfADeadGuard(t *testing.T) {
	const step = `sh -c 'echo ready; exec sleep 3000'`
	for name, script := range map[string]string{
		"step":            step + `; true`,
		"pipeline":        `sleep 3000 | (` + step + `; true) | cat`,
		"stopped step":    `sleep 3000 & kill -STOP $!; ` + step + `; true`,
		"exited command":  `(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; ` + step + `) & exit`,
		"orphan of a job": `(` + step + ` &); sleep 3000; true`,
	} {
		t.Run(name, func(t *testing.T) {
			output, stdout, err := os.Pipe()
			require.NoError(t, err)
			defer output.Close()
			require.NoError(t, output.SetReadDeadline(time.Now().Add(polltest.Limit())))
			c := Command{Args: []string{"sh", "-c", "trap '' TERM HUP INT IO; " + script}, Grace: time.Hour, Stdout: stdout}
			g, err := c.startGuard(Watchdog(time.Hour))
			require.NoError(t, err)
			defer killAll(0) // reaps the processes that this one may have adopted
			defer g.join()
			require.NoError(t, stdout.Close())

			for m := range g.messages {
				if m.kind == msgStarted {
					g.group = int(m.number)
					break
				}
				message{kind: msgRemaining, number: int64(time.Hour)}.send(g.toGuard)
			}
			require.Positive(t, g.group, "the command has not started")
			lines := bufio.NewReader(output)
			_, err = lines.ReadString('\n')
			require.NoError(t, err)

			require.NoError(t, g.cmd.Process.Kill())
			if _, err := io.ReadAll(lines); err != nil {
				_ = syscall.Kill(-g.group, syscall.SIGKILL)
				t.Fatalf("a process has outlived the guard: %v", err)
			}
		})
	}
}
