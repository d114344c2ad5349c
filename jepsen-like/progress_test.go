package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

func TestProgressLine(t *testing.T) {
	counters := newCountingRecorder(history.NewRecorder(nil))
	p := progress{
		length: time.Minute, now: func() time.Duration { return 20 * time.Second }, counters: counters,
		ledger: workload.NewLedger(0, counters),
	}
	if line := p.line(); line != "40s left · 0 operations (none completed) · 0 grants · no active faults" {
		t.Error(line)
	}
	for _, op := range []history.Op{
		{Client: "c1", Kind: history.Acquire, Outcome: history.OK, Changed: true, Attempts: 1},
		{Client: "c1", Kind: history.Acquire, Outcome: history.OK, Attempts: 1},
		{Client: "c2", Kind: history.Renew, Outcome: history.Lost, Attempts: 1},
		{Client: "c2", Kind: history.Get, Outcome: history.Unavailable, Attempts: 1},
		{Client: "probe-n1", Kind: history.Get, Outcome: history.Unavailable, Attempts: 1},
	} {
		counters.AddOp(op)
	}
	p.ledger.Of("h1").Held(reporter.Grant{Key: "k", Epoch: 1}, reporter.Span{From: 1, Until: 2})
	counters.setActive([]history.Fault{{Kind: "split", Targets: []string{"n1", "n2"}}, {Kind: "latency", Targets: []string{"n3"}}})
	if line := p.line(); line != "40s left · 4 operations (75.0% completed) · 2 grants · split n1,n2 · latency n3" {
		t.Error(line)
	}
	if short := cut(p.line(), 20); short != "40s left · 4 operat…" {
		t.Error(short)
	}
}

// As in the report, 99.99% must not be shown as 100%.
func TestProgressShareRoundsDown(t *testing.T) {
	if got := (opCounts{ops: 10_000, done: 9_999}).share(); got != "99.9%" {
		t.Error(got)
	}
}

func TestTerminalDetection(t *testing.T) {
	file, err := os.Create(t.TempDir() + "/file")
	require.NoError(t, err)
	defer file.Close()
	if _, live := terminalOf(file); live {
		t.Error("terminalOf(file) = true, want false")
	}
	if _, live := terminalOf(&strings.Builder{}); live {
		t.Error("terminalOf(builder) = true, want false")
	}
}
