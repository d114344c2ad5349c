package fileguard_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/fileguard"
	"github.com/leasenode/leasenode/lease"
)

// writerDir is the environment variable that makes the test binary block inside a write.
const writerDir = "FILEGUARD_TEST_WRITER_DIR"

func TestMain(m *testing.M) {
	if dir := os.Getenv(writerDir); dir != "" {
		writeForever(dir)
	}
	os.Exit(m.Run())
}

func writeForever(dir string) {
	g, err := fileguard.Open(dir)
	if err == nil {
		err = g.Do(context.Background(), guard.Token{Key: "a", Epoch: 5}, func(context.Context) error {
			fmt.Println("writing")
			time.Sleep(time.Hour) // until killed
			return nil
		})
	}
	fmt.Println("ended:", err)
	os.Exit(1)
}

// A newer owner waits for another process's write until that process is killed. The killed writer's
// token remains in effect.
func TestKilledWriterReleasesLockAndKeepsToken(t *testing.T) {
	dir := t.TempDir()
	writer := exec.CommandContext(t.Context(), os.Args[0])
	writer.Env = append(os.Environ(), writerDir+"="+dir)
	output, err := writer.StdoutPipe()
	if err == nil {
		err = writer.Start()
	}
	require.NoError(t, err)
	if line, err := bufio.NewReader(output).ReadString('\n'); line != "writing\n" {
		t.Fatalf("writer printed %q, %v, want writing", line, err)
	}
	g := open(t, dir)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := g.Do(ctx, guard.Token{Key: "a", Epoch: 6}, noop); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Do while another process writes = %v, want DeadlineExceeded", err)
	}
	require.NoError(t, writer.Process.Kill())
	_ = writer.Wait()
	if err := g.Do(t.Context(), guard.Token{Key: "a", Epoch: 4}, noop); lease.CodeOf(err) != guard.CodeStale {
		t.Errorf("Do with an older token = %v, want a stale token error", err)
	}
	if err := g.Do(t.Context(), guard.Token{Key: "a", Epoch: 6}, noop); err != nil {
		t.Errorf("Do after the writer was killed = %v, want nil", err)
	}
}
