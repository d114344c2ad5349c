package workloads

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// HoldersCommand is the first argument of the child process that calls [ServeHolders].
const HoldersCommand = "resting-holders"

// holdersOrder is the argument of that process.
type holdersOrder struct {
	System report.System
	Addrs  []string
	TLS    tlsfiles.Files
	Count  int
	Spread time.Duration
}

// ServeHolders takes the locks of one fleet, and then writes a line to out. When in ends, it checks that they are held.
func ServeHolders(ctx context.Context, argument string, in io.Reader, out io.Writer) error {
	var order holdersOrder
	if err := json.Unmarshal([]byte(argument), &order); err != nil {
		return err
	}
	lock := client.LockLeasenode
	if order.System == report.Etcd {
		lock = client.LockEtcd
	}
	target := client.Target{Addrs: order.Addrs, TLS: order.TLS, EtcdKeepalive: true}
	return holdLocks(ctx, lock, target, order.Count, order.Spread, func() error {
		fmt.Fprintln(out, "held")
		_, err := io.Copy(io.Discard, in)
		return err
	})
}

// restingFleet is a cluster, and the process of its holders.
type restingFleet struct {
	name    report.System
	cluster *sut.Cluster
	leader  int
	holders *exec.Cmd
	stdin   io.Closer
	stderr  strings.Builder
}

// RestFleets is like [Rest] for that many holders with mutual TLS, and also measures the followers and the holders. The
// fleets start one after another, because a start needs far more CPU time than the rest.
func RestFleets(ctx context.Context, clusters Clusters, count int, p RestPlan) Results {
	fleets := []*restingFleet{{name: report.Etcd, cluster: clusters.EtcdTLS}, {name: report.Leasenode, cluster: clusters.LeasenodeTLS}}
	rows, err := measureFleets(ctx, fleets, count, p)
	for _, f := range fleets {
		err = errors.Join(err, f.stop(ctx))
	}
	if err != nil {
		return Results{Faults: []string{fmt.Sprintf("%d holders at rest: %v", count, err)}}
	}
	return Results{Rest: rows}
}

func measureFleets(ctx context.Context, fleets []*restingFleet, count int, p RestPlan) ([]report.Row, error) {
	for _, f := range fleets {
		if err := f.start(ctx, count, p.FleetSpread); err != nil {
			return nil, fmt.Errorf("%s: %w", f.name, err)
		}
	}
	section := report.Section{
		Title: fmt.Sprintf("%s idle holders with TLS", report.Count(count)),
		Text: "Each holder has one lock, and connections of its own with mutual TLS. Both systems' clients ping an idle\n" +
			"connection every 10 s. The holders of a system share one process.",
	}
	var rows []report.Row
	for _, work := range []string{"leader CPU", "CPU of all nodes", "CPU of the holders"} {
		rows = append(rows, report.Row{Section: section, Work: work, Unit: report.MillisecondsPerSecond, Figures: map[report.System][]float64{}})
	}
	if !wakeup.Sleep(ctx, p.Settle) {
		return nil, context.Cause(ctx)
	}
	for range p.Rounds {
		began := time.Now()
		before, beforeErr := cpuOfFleets(fleets)
		wakeup.Sleep(ctx, p.Window)
		after, afterErr := cpuOfFleets(fleets)
		if err := errors.Join(beforeErr, afterErr, context.Cause(ctx)); err != nil {
			return nil, err
		}
		length := time.Since(began)
		for i, f := range fleets {
			for j, row := range rows {
				row.Figures[f.name] = append(row.Figures[f.name], milliseconds(after[i][j]-before[i][j])/length.Seconds())
			}
		}
	}
	return rows, nil
}

// cpuOfFleets returns the CPU times of each fleet's leader, of all its nodes, and of its holders.
func cpuOfFleets(fleets []*restingFleet) (times [][3]time.Duration, err error) {
	cpuOf := func(pids ...int) (sum time.Duration) {
		for _, pid := range pids {
			used, readErr := proc.CPUOf(pid)
			sum, err = sum+used, errors.Join(err, readErr)
		}
		return sum
	}
	for _, f := range fleets {
		nodes := f.cluster.Pids()
		times = append(times, [3]time.Duration{cpuOf(nodes[f.leader]), cpuOf(nodes...), cpuOf(f.holders.Process.Pid)})
	}
	return times, err
}

// start returns when all locks are held. Call stop in any case.
func (f *restingFleet) start(ctx context.Context, count int, spread time.Duration) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	target := f.cluster.Target()
	order, err := json.Marshal(holdersOrder{System: f.name, Addrs: target.Addrs, TLS: target.TLS, Count: count, Spread: spread})
	if err != nil {
		return err
	}
	holders := exec.CommandContext(ctx, self, HoldersCommand, string(order))
	holders.Stderr = &f.stderr
	stdin, inErr := holders.StdinPipe()
	stdout, outErr := holders.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := holders.Start(); err != nil {
		return err
	}
	f.holders, f.stdin = holders, stdin
	if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		return fmt.Errorf("wait for the holders: %w", err)
	}
	f.leader, err = f.cluster.AwaitLeader(ctx)
	return err
}

// stop fails if a lock was lost, or the leader has changed.
func (f *restingFleet) stop(ctx context.Context) error {
	if f.holders == nil {
		return nil
	}
	if err := errors.Join(f.stdin.Close(), f.holders.Wait()); err != nil {
		return fmt.Errorf("the holders of %s: %w: %s", f.name, err, strings.TrimSpace(f.stderr.String()))
	}
	return checkLeader(ctx, f.cluster, f.leader)
}
