package parentpipe_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/leasenode/leasenode/internal/base/parentpipe"
)

// TestWatch checks that the context ends with the other end of the pipe, and not before.
func TestWatch(t *testing.T) {
	for _, gone := range []bool{true, false} {
		var ends [2]int
		if err := syscall.Pipe(ends[:]); err != nil {
			t.Fatal(err)
		}
		ctx, release, err := parentpipe.Watch(t.Context(), uintptr(ends[0]))
		if err != nil {
			t.Fatal(err)
		}
		if gone {
			if err := syscall.Close(ends[1]); err != nil {
				t.Fatal(err)
			}
			<-ctx.Done()
			if cause := context.Cause(ctx); !errors.Is(cause, parentpipe.ErrParentGone) {
				t.Errorf("cause: %v", cause)
			}
		} else if ctx.Err() != nil {
			t.Errorf("the parent is there, and the context has ended: %v", context.Cause(ctx))
		}
		release()
		if !gone {
			_ = syscall.Close(ends[1])
		}
	}
}

// TestAttach checks that the child finds its end of the pipe, behind other files, and sees
// when the parent's end is closed.
func TestAttach(t *testing.T) {
	cmd := exec.Command("sh", "-c", `test "$`+parentpipe.Env+`" = 4 && test "$KEPT" = yes && cat <&4 && exit 9`)
	other, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	cmd.Env, cmd.ExtraFiles = []string{"KEPT=yes", "PATH=" + os.Getenv("PATH")}, []*os.File{other}
	pipe, err := parentpipe.Attach(cmd)
	if err != nil {
		t.Fatal(err)
	}
	err = cmd.Start()
	pipe.Started()
	if err != nil {
		t.Fatal(err)
	}
	pipe.Close()
	if err := cmd.Wait(); err == nil || !strings.Contains(err.Error(), "exit status 9") {
		t.Error(err)
	}
}
