package main

import (
	"fmt"
	"runtime"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// facts describes the run and its environment.
func (b *benchmark) facts(syncTimes []time.Duration) []report.Fact {
	facts := []report.Fact{
		{Name: "when", Text: b.began.UTC().Format("2006-01-02 15:04 UTC") + ", " + time.Since(b.began).Round(time.Second).String() + " long"},
		{Name: "command", Text: "`" + b.config.command + "`"},
		{Name: "machine", Text: proc.ThisMachine().String()},
		{Name: "fdatasync of 4 KiB", Text: fmt.Sprintf("p50 %v, p99 %v before the run",
			measure.Quantile(syncTimes, 0.5).Round(time.Microsecond), measure.Quantile(syncTimes, 0.99).Round(time.Microsecond))},
	}
	for _, system := range []string{"leasenode", "etcd", "ZooKeeper"} {
		if version := b.versions[system]; version != "" {
			facts = append(facts, report.Fact{Name: system, Text: version})
		}
	}
	facts = append(facts,
		report.Fact{Name: "Go", Text: runtime.Version() + " (leasenode, etcd and the load generator)"},
		report.Fact{Name: "processes", Text: "three per system on loopback, with default settings and fsync enabled, plus the load generator"},
		report.Fact{Name: "clients", Text: fmt.Sprintf(
			"callers share up to %d etcd clients (connected to every member) or leasenode clients (using the leader), or up to %d ZooKeeper sessions (spread over the members, the first on the leader); waiters share up to 64 clients", client.Connections, client.MaxSessions)},
	)
	if b.plan.Total != 0 {
		facts = append(facts, report.Fact{Name: "measurements", Text: fmt.Sprintf(
			"%d interleaved rounds of %v after %v of warm-up", b.plan.Rounds, b.plan.Window, b.plan.Warm)})
	}
	return facts
}
