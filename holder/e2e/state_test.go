package e2e_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease"
)

// With stateVariable set, a replica publishes the state of stateKey to that directory, and blocks
// in its second upload until it reads a line.
const (
	stateVariable = "LEASENODE_E2E_STATE"
	stateKey      = "orders/7"
)

// stateReplica is the main function of a subprocess that acquires stateKey and publishes state.
func stateReplica(endpoints string) error {
	client, err := client.Dial(strings.Split(endpoints, ","))
	if err != nil {
		return err
	}
	defer client.Close()
	ttl, err := time.ParseDuration(os.Getenv(ttlVariable))
	if err != nil {
		return err
	}
	h, err := holder.New(client, holder.Config{Owner: os.Getenv(ownerVariable), TTL: ttl})
	if err != nil {
		return err
	}
	defer h.Close()
	fmt.Println("ready")
	l, err := h.Acquire(context.Background(), stateKey)
	if err != nil {
		return err
	}
	return publishTwice(context.Background(), l)
}

// publishTwice publishes one checkpoint normally. The second upload stalls until a line arrives on
// stdin, and must then fail because the lease was fenced meanwhile.
func publishTwice(ctx context.Context, l *holder.Lease) error {
	dir, err := statestore.OpenDirectory(os.Getenv(stateVariable))
	if err != nil {
		return err
	}
	objects := statestoretest.NewFaulty(dir)
	state, checkpoint, err := statestore.Open(ctx, objects, l)
	if err != nil {
		return err
	}
	fmt.Printf("begins with %q at %d\n", checkpoint, l.Epoch())
	if err := state.Publish(ctx, []byte("acknowledged")); err != nil {
		return err
	}
	objects.SlowPuts(regexp.MustCompile(""), func(context.Context) {
		fmt.Println("uploading")
		bufio.NewScanner(os.Stdin).Scan()
	})
	err = state.Publish(ctx, []byte("late"))
	failed, _ := errors.AsType[*statestore.PublishError](err)
	fenced, _ := errors.AsType[*lease.FencedError](err)
	if failed == nil || fenced == nil {
		return fmt.Errorf("the second upload: %w", err)
	}
	fmt.Printf("%s: %s\n", failed.Outcome, fenced.Reason)
	return nil
}

// An owner is paused during an upload until its lease expires. The next owner restores the
// acknowledged checkpoint. When the first resumes, its upload completes but Publish fails.
func TestTakeoverDuringUpload(t *testing.T) {
	c := startCluster(t)
	dir := t.TempDir()
	t.Setenv(stateVariable, dir)
	old := startReplica(t, c, "old", 3*time.Second)
	old.wantLine(`begins with "" at 1`)
	old.wantLine("uploading")
	old.signal(syscall.SIGSTOP)

	objects, err := statestore.OpenDirectory(dir)
	require.NoError(t, err)
	next := c.holder(c.client, holder.Config{Owner: "next", TTL: 10 * time.Second})
	acquireAndOpen := func(want string) (*holder.Lease, *statestore.State) {
		t.Helper()
		l, err := next.Await(c.timeoutContext(), stateKey)
		require.NoError(t, err)
		state, checkpoint, err := statestore.Open(c.timeoutContext(), objects, l)
		if err != nil || string(checkpoint) != want {
			t.Fatalf("epoch %d restored %q, %v, want %q", l.Epoch(), checkpoint, err, want)
		}
		return l, state
	}
	l, _ := acquireAndOpen("acknowledged")
	old.signal(syscall.SIGCONT)
	old.send("continue")
	old.wantLine(string(statestore.LeaseEnded) + ": lease_") // expired_locally, or lost if the cluster was faster
	// Each of the two owners has left an object when it opened the state, and the old owner two checkpoints.
	if names, err := objects.List(c.timeoutContext(), ""); err != nil || len(names) != 4 {
		t.Errorf("List = %q, %v, want 4 objects including the late checkpoint", names, err)
	}
	require.NoError(t, l.Release(c.timeoutContext()))

	// Later owners also ignore the late checkpoint, and can publish their own.
	l, state := acquireAndOpen("acknowledged")
	require.NoError(t, errors.Join(
		state.Publish(c.timeoutContext(), []byte("newer")),
		state.GarbageCollect(c.timeoutContext()),
		l.Release(c.timeoutContext()),
	))
	acquireAndOpen("newer")
	if got := c.history(stateKey); got != "old:1 next:2 next:3 next:4" {
		t.Errorf("history = %s, want old:1 next:2 next:3 next:4", got)
	}
}
