package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the flags and the output of "leasenode bench". bench_load.go sends the requests, and returns a
// measurement for each operation: a histogram of the latencies of the successful requests, and the errors.

func (a *app) benchCommand() *cobra.Command {
	plan := benchPlan{}
	stale := false
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Measure throughput and latency under load",
		Long: `Measure throughput and latency. Operations are measured one after another. Callers share
one client, and each has one request in flight.

  acquire     acquires new keys
  renew, get  use --keys keys that are acquired in advance
  release     releases each such key once, and stops when none is left

If the cluster does not respond for --timeout, the command prints partial results and
exits with code 5. Each run has a unique prefix, and leaves its keys behind. When --ttl has passed,
clean up with "leasenode retire --prefix".`,
		Example: `  leasenode bench --op acquire,renew --clients 64 --duration 10s
  leasenode bench --op get --stale --count 100000 -o json`,
		Args: noArguments,
	}

	flags := cmd.Flags()
	flags.Var(address.NewListFlag(&plan.ops, benchOps...), "op", "operations to measure: acquire, renew, release, get")
	flags.IntVar(&plan.clients, "clients", 32, "number of concurrent callers")
	flags.DurationVar(&plan.duration, "duration", 5*time.Second, "how long to measure each operation")
	flags.IntVar(&plan.count, "count", 0, "requests per operation, instead of --duration")
	flags.IntVar(&plan.keys, "keys", 1000, "keys to acquire in advance; release uses at least --count")
	flags.DurationVar(&plan.ttl, "ttl", 5*time.Minute, "lease duration; should outlast the run")
	flags.BoolVar(&stale, "stale", false, "allow stale reads for get")

	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		if cmd.Flags().Changed("duration") && cmd.Flags().Changed("count") {
			return usagef("--duration and --count are mutually exclusive")
		}
		if flags.Changed("stale") && !slices.Contains(plan.ops, "get") {
			return usagef("--stale requires --op get")
		}
		plan.timeout = a.timeout
		if stale {
			plan.consistency = lease.Stale
		}
		if err := plan.validate(); err != nil {
			return err
		}
		return a.bench(ctx, plan)
	})
	return cmd
}

// benchOps are the values of --op.
var benchOps = []string{"acquire", "renew", "release", "get"}

// completeOps is the shell completion of --op. For "get,re", it offers "get," followed by each operation that is
// not in the list yet.
func completeOps(_ *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	given := typed[:strings.LastIndex(typed, ",")+1]
	var lists []string
	for _, op := range benchOps {
		if !slices.Contains(strings.Split(given, ","), op) {
			lists = append(lists, given+op)
		}
	}
	return lists, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
}

// benchPlan holds the flags of bench.
type benchPlan struct {
	ops         []string
	clients     int
	duration    time.Duration
	count       int // 0 for no limit
	keys        int
	ttl         time.Duration
	consistency lease.Consistency
	timeout     time.Duration // per request
}

const maxBenchClients, maxBenchKeys = 2048, 1_000_000

// validate checks the flags. It also clears the default duration if --count replaces it.
func (p *benchPlan) validate() error {
	for _, op := range p.ops {
		if !slices.Contains(benchOps, op) {
			return usagef("invalid --op %q: must be one of %s", op, strings.Join(benchOps, ", "))
		}
	}
	switch {
	case p.clients < 1 || p.clients > maxBenchClients:
		return usagef("invalid --clients %d: must be 1 to %d", p.clients, maxBenchClients)
	case p.keys < 1 || p.keys > maxBenchKeys:
		return usagef("invalid --keys %d: must be 1 to %d", p.keys, maxBenchKeys)
	case p.count < 0:
		return usagef("--count must not be negative, got %d", p.count)
	case p.duration <= 0:
		return usagef("--duration must be positive, got %v", p.duration)
	}
	if p.count > 0 {
		p.duration = 0
	}
	// Check --ttl by validating a sample request.
	return protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: benchOwner, TTL: p.ttl}).Validate()
}

type benchJSON struct {
	Prefix  string            `json:"prefix"`
	Clients int               `json:"clients"`
	Results []benchResultJSON `json:"results"`
}

type benchResultJSON struct {
	Op                  string         `json:"op"`
	Operations          uint64         `json:"operations"`
	Seconds             float64        `json:"seconds"`
	OperationsPerSecond float64        `json:"operations_per_second"`
	P50MS               float64        `json:"p50_ms"`
	P95MS               float64        `json:"p95_ms"`
	P99MS               float64        `json:"p99_ms"`
	MaxMS               float64        `json:"max_ms"`
	Errors              map[string]int `json:"errors"`
}

// bench measures the operations of a plan. After an error, it prints the results so far.
func (a *app) bench(ctx context.Context, plan benchPlan) error {
	return a.withCluster(func(c clusterClient) error {
		// The workload only counts errors, and keeps sending until --timeout. So test the connection with one
		// read, to fail at once if no cluster is running.
		if a.failFast {
			ctx, cancel := a.withTimeout(ctx)
			defer cancel()
			if _, err := c.Settings(ctx); isUnavailable(err) {
				return &readError{err}
			}
		}

		result, failure := a.measureAll(ctx, c, plan)
		if failure != nil && len(result.Results) == 0 {
			return failure
		}
		if err := a.show(result, func(w io.Writer) { printBench(w, result) }); err != nil {
			return err
		}
		return failure
	})
}

// measureAll measures one operation after another. It stops at a failure, and returns the results so far.
func (a *app) measureAll(ctx context.Context, c clusterClient, plan benchPlan) (benchJSON, error) {
	b := newBench(c, plan)
	result := benchJSON{Prefix: b.prefix, Clients: plan.clients, Results: []benchResultJSON{}}
	for _, op := range plan.ops {
		a.notice("measuring %s ...", op)
		m, err := b.measure(ctx, op)
		if err != nil {
			return result, fmt.Errorf("prepare to measure %s: %w", op, err)
		}

		failure := m.failure(op)
		anySucceeded := m.latencies.TotalCount() > 0
		if failure == nil || anySucceeded {
			result.Results = append(result.Results, m.result(op))
		}
		if failure != nil {
			return result, failure
		}
		if m.firstError != nil {
			a.notice("first %s error: %v", op, m.firstError)
		}
	}
	return result, nil
}

// failure returns why the measurement of op is not complete, or nil.
func (m *measurement) failure(op string) error {
	switch {
	case m.latencies.TotalCount() == 0 && m.firstError != nil:
		return fmt.Errorf("no %s succeeded: %w", op, m.firstError)
	case m.unavailable != nil:
		return fmt.Errorf("%s benchmark aborted: %w", op, m.unavailable)
	default:
		return nil
	}
}

// result converts m for output.
func (m *measurement) result(op string) benchResultJSON {
	seconds := m.elapsed.Seconds()
	ms := func(percentile float64) float64 {
		// The histogram rounds up, so a percentile could exceed the slowest request.
		microseconds := min(m.latencies.ValueAtPercentile(percentile), m.slowest.Microseconds())
		return float64(microseconds) / 1000
	}
	r := benchResultJSON{
		Op:         op,
		Operations: uint64(m.latencies.TotalCount()),
		Seconds:    seconds,
		Errors:     m.errors,
		P50MS:      ms(50),
		P95MS:      ms(95),
		P99MS:      ms(99),
		MaxMS:      ms(100),
	}
	if seconds > 0 {
		r.OperationsPerSecond = float64(m.latencies.TotalCount()) / seconds
	}
	return r
}

func printBench(w io.Writer, result benchJSON) {
	rows := [][]string{{"OPERATION", "COUNT", "PER SECOND", "P50", "P95", "P99", "MAX", "ERRORS"}}
	ms := func(v float64) string { return fmt.Sprintf("%.2f ms", v) }
	for _, r := range result.Results {
		errors := 0
		for _, n := range r.Errors {
			errors += n
		}
		rows = append(rows, []string{
			r.Op, strconv.FormatUint(r.Operations, 10), fmt.Sprintf("%.0f", r.OperationsPerSecond),
			ms(r.P50MS), ms(r.P95MS), ms(r.P99MS), ms(r.MaxMS), strconv.Itoa(errors),
		})
	}
	writeColumns(w, rows)
	fmt.Fprintf(w, "\n%d clients, key prefix %s\n", result.Clients, result.Prefix)
}
