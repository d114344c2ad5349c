package parentpipe_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/parentpipe"
)

// TestWatch checks that the context is canceled only when the parent's end closes.
func TestWatch(t *testing.T) {
	for _, parentExits := range []bool{true, false} {
		var ends [2]int
		require.NoError(t, syscall.Pipe(ends[:]))
		childEnd, parentEnd := ends[0], ends[1]
		ctx, release, err := parentpipe.Watch(t.Context(), uintptr(childEnd))
		require.NoError(t, err)
		if parentExits {
			require.NoError(t, syscall.Close(parentEnd))
			<-ctx.Done()
			if cause := context.Cause(ctx); !errors.Is(cause, parentpipe.ErrParentGone) {
				t.Errorf("Cause() = %v, want ErrParentGone", cause)
			}
		} else if ctx.Err() != nil {
			t.Errorf("Cause() = %v while the pipe is open, want nil", context.Cause(ctx))
		}
		release()
		if !parentExits {
			_ = syscall.Close(parentEnd)
		}
	}
}

// TestAttach checks that the child finds its end of the pipe, after other files, and reads EOF
// when the parent's end is closed.
func TestAttach(t *testing.T) {
	// The other file becomes descriptor 3, and the pipe 4. The script exits with 9 only if all its checks pass.
	cmd := exec.Command("sh", "-c", `test "$`+parentpipe.Env+`" = 4 && test "$KEPT" = yes && cat <&4 && exit 9`)
	other, err := os.Open(os.DevNull)
	require.NoError(t, err)
	defer other.Close()
	cmd.Env, cmd.ExtraFiles = []string{"KEPT=yes", "PATH=" + os.Getenv("PATH")}, []*os.File{other}
	pipe, err := parentpipe.Attach(cmd)
	require.NoError(t, err)
	err = cmd.Start()
	pipe.Started()
	require.NoError(t, err)
	pipe.Close()
	assert.ErrorContains(t, cmd.Wait(), "exit status 9")
}
