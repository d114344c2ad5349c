package main

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// One client measures 1 ms to 99 ms, and another a single latency beyond the histogram's range. So percentile N is
// N ms, and the maximum is the end of the range.
func TestMergedLatencyPercentiles(t *testing.T) {
	m := newMeasurement()
	slow := newMeasurement()
	for ms := range time.Duration(99) {
		m.add((ms+1)*time.Millisecond, nil)
	}
	slow.add(10*maxLatency, nil)
	m.merge(slow)
	r := m.result("get")
	assert.Equal(t, uint64(100), r.Operations, "operations")
	for want, got := range map[float64]float64{50: r.P50MS, 95: r.P95MS, 99: r.P99MS, float64(maxLatency.Milliseconds()): r.MaxMS} {
		if got < want || got > want*1.01 {
			t.Errorf("got %v ms, want %v ms within 1%%", got, want)
		}
	}
}

func TestBenchMeasuresEachOperation(t *testing.T) {
	store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
	got := invocation{cluster: fakeCluster{Store: store}}.run("bench", "--count", "50", "--keys", "10", "--clients", "4", "-o", "json")
	assert.Equal(t, exitOK, got.code, "exit code")
	var result benchJSON
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &result))
	assert.Equal(t, 4, len(result.Results), "results")
	for i, r := range result.Results {
		assert.Equal(t, benchOps[i], r.Op, "operation")
		assert.Equal(t, uint64(50), r.Operations, r.Op)
		if len(r.Errors) != 0 || r.OperationsPerSecond <= 0 || r.MaxMS < r.P99MS || r.P99MS < r.P50MS {
			t.Errorf("bench result = %+v, want no errors, a positive rate and ordered percentiles", r)
		}
	}
	for method, want := range map[leasetest.Method]int{
		// 50 acquires are measured. The others prepare the keys for renew (10), release (50) and get (10).
		leasetest.Acquire: 50 + 10 + 50 + 10, leasetest.Renew: 50, leasetest.Release: 50, leasetest.Get: 50,
	} {
		assert.Equal(t, want, store.Calls(method), string(method))
	}
	page, err := store.List(t.Context(), lease.ListRequest{PageSize: lease.MaxPageSize})
	require.NoError(t, err)
	assert.Equal(t, 120, len(page.Results), "keys")
	for _, item := range page.Results {
		if !strings.HasPrefix(item.Record.Key, result.Prefix) {
			t.Errorf("%s is outside %s", item.Record.Key, result.Prefix)
		}
	}
}

// Two clients send reads of 10 ms for a second, so 200 succeed. One more fails at once.
func TestBenchTimesAndCountsErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		store.FailAll(leasetest.Get, leasetest.Fault{DelayBefore: 10 * time.Millisecond})
		store.FailNext(leasetest.Get, leasetest.Fault{Err: lease.ErrUnavailable})
		got := invocation{cluster: fakeCluster{Store: store}}.run("bench", "--op", "get", "--duration", "1s", "--keys", "3", "--clients", "2")
		assert.Equal(t, exitOK, got.code, "exit code")
		lines := strings.Split(got.stdout, "\n")
		assert.Equal(t, "get 200 200 10.00 ms 10.00 ms 10.00 ms 10.00 ms 1", strings.Join(strings.Fields(lines[1]), " "), "row")
	})
}

func TestBenchFails(t *testing.T) {
	store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
	store.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
	got := invocation{cluster: fakeCluster{Store: store}}.run("bench", "--op", "renew", "--count", "10")
	assert.Equal(t, exitUnavailable, got.code, "all requests fail")
	store.FailAll(leasetest.Acquire, leasetest.Fault{Err: errors.New("broken")})
	got = invocation{cluster: fakeCluster{Store: store}}.run("bench", "--op", "renew", "--count", "10")
	assert.Equal(t, outcome{exitFailed, "", "measuring renew ...\nleasenode: prepare to measure renew: broken\n"}, got, "setup fails")
}

// Reads take 30 ms, and the interrupt comes at 100 ms. Three have finished, and the fourth is not an error.
func TestBenchInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		store.FailAll(leasetest.Get, leasetest.Fault{DelayBefore: 30 * time.Millisecond})
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		got := invocation{cluster: fakeCluster{Store: store}, ctx: ctx}.run("bench", "--op", "get", "--duration", "1h", "--clients", "1", "--keys", "1")
		assert.Equal(t, exitOK, got.code, "exit code")
		row := strings.Fields(strings.Split(got.stdout, "\n")[1])
		assert.Equal(t, "3", row[1], "count")
		assert.Equal(t, "0", row[len(row)-1], "errors")
	})
}
