package gray

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

// job is a trial, and the row of the report that gets its result.
type job struct {
	trial trial
	row   *row
}

// plan returns the report's rows, one for each fault and system, and the jobs that fill them. A round is one repetition
// of one fault, with a job for each system. The systems alternate, so that other load on the machine affects them
// alike.
func plan(c *Suite) (rows []*row, rounds [][]job) {
	for _, f := range c.faults {
		first := len(rows)
		for _, system := range c.systems {
			rows = append(rows, &row{fault: f, system: system})
		}
		// A flag that is 0 was not given, so cmp.Or selects the fault's default.
		for range cmp.Or(c.repeat, f.repeat()) {
			var round []job
			for _, r := range rows[first:] {
				round = append(round, job{
					row: r,
					trial: trial{
						Fault:     f,
						System:    r.system,
						Leasenode: c.Leasenode,
						TTL:       c.ttl,
						Duration:  cmp.Or(c.duration, f.duration(c.ttl)),
						Interval:  cmp.Or(c.interval, f.interval()),
						Dir:       filepath.Join(c.Dir, fmt.Sprintf("%02d-%s-%s", len(rounds)+1, f.Kind, r.system)),
					},
				})
			}
			rounds = append(rounds, round)
		}
	}
	return rows, rounds
}

// scheduler runs each job in a child process, and collects the results.
type scheduler struct {
	suite.Options
	slots      chan struct{} // has an element for each job that runs in the background
	background sync.WaitGroup
	mu         sync.Mutex // guards the rows
}

// measureAll runs all trials, and returns the rows with their results.
func measureAll(ctx context.Context, c *Suite) []*row {
	rows, rounds := plan(c)
	s := scheduler{Options: c.Options, slots: make(chan struct{}, c.parallel)}
	var busyRounds [][]job
	for _, round := range rounds {
		switch round[0].trial.Fault.Kind {
		case busy: // loads all CPUs, so it runs last
			busyRounds = append(busyRounds, round)
		case leaderKilled: // its frequent writes need the CPUs
			s.runAlone(ctx, round)
		default:
			s.runInBackground(ctx, round)
		}
	}

	s.background.Wait()
	for _, round := range busyRounds {
		s.runBusy(ctx, round)
	}
	return rows
}

// runAlone runs one job at a time, while nothing else runs.
func (s *scheduler) runAlone(ctx context.Context, jobs []job) {
	s.background.Wait()
	for _, j := range jobs {
		s.run(ctx, j)
	}
}

// runInBackground starts each job as soon as fewer than --parallel are running.
func (s *scheduler) runInBackground(ctx context.Context, jobs []job) {
	for _, j := range jobs {
		s.slots <- struct{}{}
		s.background.Go(func() {
			s.run(ctx, j)
			<-s.slots
		})
	}
}

func (s *scheduler) run(ctx context.Context, j job) {
	c := s.prepare(ctx, j)
	if c == nil {
		return
	}
	r, err := c.finish()
	s.record(j, r, err)
}

// prepare runs a job until just before its fault. If that fails, it records the error and returns nil.
func (s *scheduler) prepare(ctx context.Context, j job) *child {
	c, err := startChild(ctx, j.trial)
	if err != nil {
		s.record(j, result{}, err)
		return nil
	}
	return c
}

// runBusy prepares all jobs, loads the CPUs with endless loops ("spinners"), and then finishes the jobs at the same
// time, so that all systems compete with the same load.
func (s *scheduler) runBusy(ctx context.Context, jobs []job) {
	var wg sync.WaitGroup
	children := make([]*child, len(jobs))
	for i, j := range jobs {
		wg.Go(func() { children[i] = s.prepare(ctx, j) })
	}
	wg.Wait()

	spinners, spinnersErr := startSpinners()
	for i, c := range children {
		if c == nil {
			continue
		}
		wg.Go(func() {
			r, err := c.finish()
			s.record(jobs[i], r, errors.Join(spinnersErr, err))
		})
	}
	wg.Wait()

	for _, p := range spinners {
		_ = p.Kill() // at the latest, it dies with this process
	}
}

// startSpinners loads all CPUs with processes in endless loops. It returns those that run, even with an error.
func startSpinners() ([]*proccluster.Process, error) {
	var spinners []*proccluster.Process
	for range busyPerCore * runtime.NumCPU() {
		p, err := proccluster.Start(proccluster.Command{
			Name: "busy process",
			Path: "sh",
			Args: []string{"-c", "while :; do :; done"},
			Log:  os.DevNull,
		})
		if err != nil {
			return spinners, err
		}
		spinners = append(spinners, p)
	}
	return spinners, nil
}

// record adds a job's result or error to its row, and removes its directory.
func (s *scheduler) record(j job, r result, err error) {
	if !s.Keep {
		_ = os.RemoveAll(j.trial.Dir) // retried at exit
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	name := filepath.Base(j.trial.Dir)
	if err != nil {
		j.row.err = fmt.Errorf("trial %s: %w", name, err)
		return
	}
	j.row.results = append(j.row.results, r)
	fmt.Fprintf(s.Progress,
		"%s: %v at %s, leader %s: stopped %d, exits %d, elections %d, writes %d/%d, latency %s, gap %s\n",
		name, j.trial.Fault, r.Injected.Format("15:04:05.000"), r.Leader, r.Stopped, r.Exits, r.Elections, r.Succeeded,
		r.Sent, format(r.Latency), format(r.Gap))
}
