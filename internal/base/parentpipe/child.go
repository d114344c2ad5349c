package parentpipe

import (
	"context"
	"errors"
	"fmt"
)

// ErrParentGone is the cancellation cause of the context from [Watch].
var ErrParentGone = errors.New("parent process exited")

// Watch returns a context that is canceled when the parent closes the pipe fd or exits. The caller
// must call the returned function, which closes the pipe and waits for its reader.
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

	return ctx, func() {
		_ = pipe.Close()
		<-watched
	}, nil
}
