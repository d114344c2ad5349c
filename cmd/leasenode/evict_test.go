package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A try whose answer was lost may have evicted the epoch, so the rejection speaks only of the latest
// lease.
func TestARejectedEvictionSaysWhichLeaseStays(t *testing.T) {
	err := explainEviction(3, &lease.LostError{Record: lease.Record{Key: "k", Owner: "next", Epoch: 4}})
	check(t, "text", err.Error(), `epoch mismatch: the latest lease on "k" has epoch 4 (owner "next"), not 3`)
	check(t, "exit code", exitCode(err), exitLost)
}

// evictingCluster accepts the eviction of any current epoch, except for the keys in errs.
type evictingCluster struct {
	fakeCluster
	errs map[string]error
}

func (c evictingCluster) Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error) {
	if err := c.errs[req.Key]; err != nil {
		return lease.Result{}, err
	}
	result, err := c.Get(ctx, lease.GetRequest{Key: req.Key})
	result.Record.Evicted = result.Record.Epoch == req.Epoch
	return result, err
}

// ownedKeys returns a cluster in which "o" holds a/1, z/1 and z/2, with a page of other keys between
// them, and has released z/3.
func ownedKeys(t *testing.T) fakeCluster {
	t.Helper()
	store, _ := pausedStore()
	owners := map[string]string{"a/1": "o", "z/1": "o", "z/2": "o", "z/3": "o"}
	for n := range lease.MaxPageSize {
		owners[fmt.Sprint("m/", n)] = "other"
	}
	for key, owner := range owners {
		_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Minute})
		check(t, "acquire", err, nil)
	}
	_, err := store.Release(t.Context(), lease.ReleaseRequest{Key: "z/3", Owner: "o", Epoch: 1})
	check(t, "release", err, nil)
	return fakeCluster{Store: store}
}

func TestOwnerFlagSelectsHeldKeys(t *testing.T) {
	i := invocation{cluster: evictingCluster{ownedKeys(t), map[string]error{"z/1": &lease.LostError{}}}}
	for args, want := range map[string]string{
		"list --owner o":              "[a/1 z/1 z/2] false",
		"list --owner o --limit 2":    "[a/1 z/1] true",
		"list --owner o --prefix z/":  "[z/1 z/2] false",
		"evict --owner o":             "[a/1 z/2] false", // z/1 changes owners after the listing
		"evict --owner o --prefix a/": "[a/1] false",
		"evict --owner nobody":        "[] false",
	} {
		got := i.run(strings.Fields(args + " -o json")...)
		check(t, args, got.code, exitOK)
		var output listJSON
		check(t, args, json.Unmarshal([]byte(got.stdout), &output), nil)
		var keys []string
		for _, l := range output.Leases {
			keys = append(keys, l.Key)
		}
		check(t, args, fmt.Sprint(keys, output.More), want)
	}
}

func TestEvictOwnerReportsPartialFailure(t *testing.T) {
	i := invocation{cluster: evictingCluster{ownedKeys(t), map[string]error{"z/1": lease.ErrUnavailable}}}
	got := i.run("evict", "--owner", "o", "-o", "json")
	if got.code != exitUnavailable || !strings.Contains(got.stdout, `"OUTCOME_UNKNOWN"`) || !strings.Contains(got.stderr, "after 2 evictions") {
		t.Errorf("%+v", got)
	}
}
