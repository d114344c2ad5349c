package main

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/node"
)

// TestFitMemory checks the two settings that derive from a container's memory limit. The Go runtime gets 90% of the
// limit, and CallsMiB, the memory for requests in flight, gets half, up to its default. Explicit settings take
// precedence.
func TestFitMemory(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(before)
	const mib = 1 << 20
	for _, c := range []struct {
		limit    uint64 // of the container
		env      []string
		calls    uint64 // an explicit CallsMiB
		runtime  int64  // the expected limit of the Go runtime
		wantMiB  uint64 // the expected CallsMiB
		wantText string // in the log
	}{
		{limit: 500 * mib, runtime: 450 * mib, wantMiB: 250, wantText: "limit_mib=500 gomemlimit_mib=450 calls_mib=250"},
		{limit: 10_000 * mib, runtime: 9_000 * mib, wantMiB: node.DefaultCallsMiB, wantText: "calls_mib=1024"},
		{limit: mib, runtime: mib / 10 * 9, wantMiB: 1, wantText: "calls_mib=1"},
		{limit: 500 * mib, calls: 400, runtime: 450 * mib, wantMiB: 400, wantText: "calls_mib=400"},
		{limit: 500 * mib, env: []string{"GOMEMLIMIT=300MiB"}, runtime: 300 * mib, wantMiB: 250, wantText: "gomemlimit_mib=300"},
	} {
		debug.SetMemoryLimit(300 * mib) // as the runtime does with GOMEMLIMIT
		var log bytes.Buffer
		config := node.Config{CallsMiB: c.calls}
		fitMemory(c.env, &config, c.limit, hclog.New(&hclog.LoggerOptions{Output: &log}))
		what := fmt.Sprintf("%d MiB, %v, %d", c.limit/mib, c.env, c.calls)
		assert.Equal(t, c.runtime, debug.SetMemoryLimit(-1), what+": runtime") // -1 only reads the limit
		assert.Equal(t, c.wantMiB, config.CallsMiB, what+": calls")
		if !strings.Contains(log.String(), c.wantText) {
			t.Errorf("%s: no %s in %s", what, c.wantText, &log)
		}
	}
}

func TestMemoryLimit(t *testing.T) {
	for _, c := range []struct {
		limit uint64
		err   error
		want  uint64
		warns bool
	}{
		{limit: 5, want: 5},
		{limit: math.MaxUint64, want: math.MaxInt64},
		{err: memlimit.ErrNoLimit},
		{err: memlimit.ErrNoCgroup},
		{err: fmt.Errorf("here: %w", memlimit.ErrCgroupsNotSupported)},
		{err: errors.New("unreadable"), warns: true},
	} {
		var log bytes.Buffer
		got := memoryLimit(func() (uint64, error) { return c.limit, c.err }, hclog.New(&hclog.LoggerOptions{Output: &log}))
		assert.Equal(t, c.want, got, fmt.Sprintf("%d, %v", c.limit, c.err))
		assert.Equal(t, c.warns, log.Len() > 0, fmt.Sprintf("a warning for %v", c.err))
	}
}
