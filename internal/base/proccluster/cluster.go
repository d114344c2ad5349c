package proccluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

const pollInterval = 50 * time.Millisecond

// Cluster is the latest process of each node. Its methods skip nil elements, which are nodes that
// have not been started.
type Cluster []*Process

func (c Cluster) started() Cluster {
	return slices.DeleteFunc(slices.Clone(c), func(p *Process) bool { return p == nil })
}

// ExitError reports that a process has exited.
type ExitError struct{ Process *Process }

func (e *ExitError) Error() string {
	return fmt.Sprintf("%s exited: %s; last output: %s", e.Process, e.Process.ExitReason(), e.Process.LastLines(5))
}

// Exited returns an [*ExitError] if a process has exited.
func (c Cluster) Exited() error {
	for _, p := range c.started() {
		if !p.Running() {
			return &ExitError{p}
		}
	}
	return nil
}

// Await calls check until it returns nil. If a process exits, Await cancels check and returns an
// [*ExitError]. If ctx is done, it returns the cause together with check's last error.
func (c Cluster) Await(ctx context.Context, check func(context.Context) error) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for _, p := range c.started() {
		wg.Go(func() {
			select {
			case <-p.Done():
				cancel()
			case <-ctx.Done():
			}
		})
	}

	for {
		err := check(ctx)
		if err == nil {
			return c.Exited()
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			if exit := c.Exited(); exit != nil {
				return exit
			}
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// Initializer is a client of all nodes.
type Initializer interface {
	Init(context.Context, lease.InitRequest) (lease.InitResult, error)
}

// Init bootstraps the cluster, retrying while nodes are unavailable. It returns the nodes'
// rejection, or an error from [Cluster.Await].
func (c Cluster) Init(ctx context.Context, client Initializer) error {
	var rejectionErr error
	err := c.Await(ctx, func(ctx context.Context) error {
		_, err := client.Init(ctx, lease.InitRequest{})
		if errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown) {
			return err
		}
		rejectionErr = err // nil after a success
		return nil         // the response is final either way, so stop retrying
	})
	return errors.Join(err, rejectionErr)
}

// Kill kills all processes concurrently and waits for them to exit.
func (c Cluster) Kill() error { return c.each((*Process).Kill) }

// Stop calls [Process.Stop] on all processes concurrently.
func (c Cluster) Stop(timeout time.Duration) error {
	return c.each(func(p *Process) error { return p.Stop(timeout) })
}

func (c Cluster) each(f func(*Process) error) error {
	errs := make([]error, len(c))
	var wg sync.WaitGroup
	for i, p := range c.started() {
		wg.Go(func() { errs[i] = f(p) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
