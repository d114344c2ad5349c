package parentpipe

import (
	"context"
	"errors"
	"fmt"
)

// ErrParentGone is the cause with which the context of [Watch] ends.
var ErrParentGone = errors.New("the process that started this node is gone")

// Watch returns a context that ends with ctx, or when the parent has ended, at the other
// end of the pipe with that file descriptor. Call the returned function in the end: it
// closes the pipe and waits for the goroutine that reads it.
func Watch(ctx context.Context, fd uintptr) (context.Context, func(), error) {
	pipe, err := Open(fd)
	if err != nil {
		return nil, nil, fmt.Errorf("open the pipe to the parent process: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		// The parent never writes: Read returns when either end is closed.
		_, _ = pipe.Read(make([]byte, 1))
		cancel(ErrParentGone)
	}()
	return ctx, func() { _ = pipe.Close(); <-watched }, nil
}
