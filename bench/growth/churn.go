package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/peer"
	"github.com/leasenode/leasenode/holder/client"
)

// Parts of a run of churn: what of it is left out as warm-up, and how much is compared. The
// log grows until the nodes take their first snapshots of it.
const (
	warmPart   = 0.15
	windowPart = 0.15
)

// The leader has goroutines and connections for the calls that are under way, and another
// may lead at the end than at the beginning.
const (
	leaderGoroutines = 300
	leaderFiles      = 12
)

// bounds are what flat means: at the end of a run no more than at the beginning, but for
// what a garbage collector, a page of a file and a machine that others use, too, make of
// it.
func bounds() []bound {
	all := []bound{
		{column: "acquire_p50_ms", title: "acquire, p50, ms", growth: 0.15},
		{column: "acquire_p99_ms", title: "acquire, p99, ms", growth: 0.30},
		{column: "renew_p50_ms", title: "renew, p50, ms", growth: 0.15},
		{column: "renew_p99_ms", title: "renew, p99, ms", growth: 0.30},
	}
	for node := range nodes {
		n := fmt.Sprintf("n%d", node+1)
		all = append(all,
			bound{column: n + "_resident_mib", title: n + ", resident memory, MiB", growth: 0.10, slack: 8},
			bound{column: n + "_heap_mib", title: n + ", heap, MiB", growth: 0.10, slack: 8},
			bound{column: n + "_goroutines", title: n + ", goroutines", growth: 0.10, slack: leaderGoroutines},
			bound{column: n + "_files", title: n + ", open files", slack: leaderFiles},
			bound{column: n + "_log_mib", title: n + ", log, MiB", growth: 0.10, slack: 16},
			bound{column: n + "_state_mib", title: n + ", state file, MiB", growth: 0.10, slack: 16},
			bound{column: n + "_snapshots_mib", title: n + ", snapshots, MiB", growth: 0.10, slack: 16},
		)
	}
	return all
}

// nodes is how many nodes a cluster has.
const nodes = 3

// churnColumns are the names of what a look at a run of churn has.
func churnColumns() []string {
	all := append([]string{"seconds"}, recorderColumns()...)
	all = append(all, "index", "load_average", "events")
	return append(all, footprintColumns()...)
}

// churn works at full rate and looks at the nodes now and then. What it saw is in the
// file however it ends.
func churn(ctx context.Context, c config) error {
	err := c.withSeries(ctx, "churn", churnColumns(), func(cluster *peer.Cluster, out *seriesWriter) (err error) {
		client, err := client.Dial(cluster.Addrs())
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, client.Close()) }()
		return c.churnOn(ctx, cluster, client, out)
	})
	if err != nil {
		return err
	}
	return c.tellVerdict(c.file("churn"))
}

func (c config) churnOn(ctx context.Context, cluster *peer.Cluster, client *client.Client, out *seriesWriter) error {
	working, cancel := context.WithTimeout(ctx, c.length)
	defer cancel()
	load := &churnLoad{addrs: cluster.Addrs(), attributes: attributesOf(c.attributes)}
	var work sync.WaitGroup
	var failed error
	work.Go(func() { failed = load.run(working); cancel() })
	began := time.Now()
	var looked error
	for last := began; peer.Pause(working, c.every); {
		row := append([]float64{time.Since(began).Seconds()}, load.recorder.row(time.Since(last))...)
		last = time.Now()
		if row, looked = lookAt(working, cluster, client, append(row, 0, loadAverage(), float64(load.events.Load()))); looked != nil {
			break
		}
		if looked = out.add(row); looked != nil {
			break
		}
		c.progress("%6.0f s  %6.0f acquires/s, p50 %.1f ms; %d failures", row[0], row[1], row[2], load.failed())
	}
	cancel()
	work.Wait()
	if working.Err() != nil && errors.Is(looked, working.Err()) {
		looked = nil
	}
	return errors.Join(failed, looked)
}

// lookAt fills in the index, and adds what the nodes look like.
func lookAt(ctx context.Context, cluster *peer.Cluster, client *client.Client, row []float64) ([]float64, error) {
	status, err := client.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range status.Members {
		row[slices.Index(churnColumns(), "index")] = max(row[slices.Index(churnColumns(), "index")], float64(m.AppliedIndex))
	}
	looks, err := footprints(ctx, cluster)
	return append(row, looks...), err
}

// tellVerdict prints what the run says, and fails if something is not flat.
func (c config) tellVerdict(path string) error {
	s, err := readSeries(path)
	if err != nil {
		return err
	}
	verdicts := s.judge(bounds(), warmPart, windowPart)
	_, _ = fmt.Fprint(c.stdout, verdictTable(verdicts))
	if i := slices.IndexFunc(verdicts, func(v verdict) bool { return !v.flat }); i >= 0 {
		return fmt.Errorf("%s is not flat, or the run was too short to tell", verdicts[i].title)
	}
	return nil
}

func verdictTable(verdicts []verdict) string {
	text := "| | early | late | flat? |\n| --- | --- | --- | --- |\n"
	for _, v := range verdicts {
		flat := "yes"
		if !v.flat {
			flat = "NO"
		}
		text += fmt.Sprintf("| %s | %.4g | %.4g | %s |\n", v.title, v.early, v.late, flat)
	}
	return text
}
