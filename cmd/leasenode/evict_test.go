package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

// An attempt whose response was lost may have evicted the epoch, so the error describes only the
// latest lease.
func TestEvictRejectionReportsLatestLease(t *testing.T) {
	err := explainEviction(3, &lease.LostError{Record: lease.Record{Key: "k", Owner: "next", Epoch: 4}})
	assert.Equal(t, `epoch mismatch: the latest lease on "k" has epoch 4 (owner "next"), not 3`, err.Error(), "text")
	assert.Equal(t, exitLost, exitCode(err), "exit code")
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
		assert.NoError(t, err, "acquire")
	}
	_, err := store.Release(t.Context(), lease.ReleaseRequest{Key: "z/3", Owner: "o", Epoch: 1})
	assert.NoError(t, err, "release")
	return fakeCluster{Store: store}
}

func TestOwnerFlagSelectsHeldKeys(t *testing.T) {
	i := invocation{cluster: evictingCluster{ownedKeys(t), map[string]error{"z/1": &lease.LostError{}}}}
	// want has the keys in the output, and whether --limit has cut it short.
	for args, want := range map[string]string{
		"list --owner o":              "[a/1 z/1 z/2] false",
		"list --owner o --limit 2":    "[a/1 z/1] true",
		"list --owner o --prefix z/":  "[z/1 z/2] false",
		"evict --owner o":             "[a/1 z/2] false", // z/1 changes owners after the listing
		"evict --owner o --prefix a/": "[a/1] false",
		"evict --owner nobody":        "[] false",
	} {
		got := i.run(strings.Fields(args + " -o json")...)
		assert.Equal(t, exitOK, got.code, args)
		var output struct {
			listJSON
			More bool
		}
		assert.NoError(t, json.Unmarshal([]byte(got.stdout), &output), args)
		var keys []string
		for _, l := range output.Leases {
			keys = append(keys, l.Key)
		}
		assert.Equal(t, want, fmt.Sprint(keys, output.More), args)
	}
}

func TestEvictOwnerReportsPartialFailure(t *testing.T) {
	i := invocation{cluster: evictingCluster{ownedKeys(t), map[string]error{"z/1": lease.ErrUnavailable}}}
	got := i.run("evict", "--owner", "o", "-o", "json")
	assert.Equal(t, exitUnavailable, got.code, "exit code")
	assert.Contains(t, got.stdout, `"OUTCOME_UNKNOWN"`)
	assert.Contains(t, got.stderr, "after 2 evictions")
}
