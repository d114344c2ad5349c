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

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease"
)

// The test program, started with this in its environment besides what a replica has, publishes the state
// of stateKey in that folder, and waits for a line in the middle of its second upload.
const (
	stateVariable = "LEASENODE_E2E_STATE"
	stateKey      = "orders/7"
)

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

func publishTwice(ctx context.Context, l *holder.Lease) error {
	dir, err := statestore.OpenDirectory(os.Getenv(stateVariable))
	if err != nil {
		return err
	}
	objects := statestoretest.NewFaulty(dir)
	state, image, err := statestore.Open(ctx, objects, l)
	if err != nil {
		return err
	}
	fmt.Printf("begins with %q at %d\n", image, l.Epoch())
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

// An owner is stopped in the middle of an upload, for longer than its lease. The next one begins with
// what was acknowledged. When the first goes on, its upload arrives, and it learns that it is too late.
func TestATakeoverInTheMiddleOfAnUpload(t *testing.T) {
	c := startCluster(t)
	dir := t.TempDir()
	t.Setenv(stateVariable, dir)
	old := startReplica(t, c, "old", 3*time.Second)
	old.wantLine(`begins with "" at 1`)
	old.wantLine("uploading")
	old.signal(syscall.SIGSTOP)

	objects, err := statestore.OpenDirectory(dir)
	if err != nil {
		t.Fatal(err)
	}
	next := c.holder(c.client, holder.Config{Owner: "next", TTL: 10 * time.Second})
	begin := func(want string) (*holder.Lease, *statestore.State) {
		t.Helper()
		l, err := next.Await(c.within(), stateKey)
		if err != nil {
			t.Fatal(err)
		}
		state, image, err := statestore.Open(c.within(), objects, l)
		if err != nil || string(image) != want {
			t.Fatalf("epoch %d begins with %q, %v, want %q", l.Epoch(), image, err, want)
		}
		return l, state
	}
	l, _ := begin("acknowledged")
	old.signal(syscall.SIGCONT)
	old.say("go on")
	old.wantLine(string(statestore.LeaseEnded) + ": lease_") // expired_locally, or lost if the cluster was faster
	if names, err := objects.List(c.within(), ""); err != nil || len(names) != 4 {
		t.Errorf("the late image has not arrived: %q, %v", names, err)
	}
	if err := l.Release(c.within()); err != nil {
		t.Fatal(err)
	}

	l, state := begin("acknowledged")
	if err := errors.Join(state.Publish(c.within(), []byte("newer")), state.GarbageCollect(c.within()), l.Release(c.within())); err != nil {
		t.Fatal(err)
	}
	begin("newer")
	if got := c.history(stateKey); got != "old:1 next:2 next:3 next:4" {
		t.Errorf("the owners were %s", got)
	}
}
