package gray

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"

	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

// This file decides which trials run, and in which order, and runs each in a child process. The parent's side
// starts at [measureAll], and the child's at [ServeTrial].

// TrialCommand is the first argument of the child process that runs a trial. The second is the
// trial as JSON. The child prints a newline when it is ready, injects the fault when its input
// is closed, and prints the result as JSON.
const TrialCommand = "trial"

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
	mu sync.Mutex // guards the rows
}

// measureAll runs all trials, up to --parallel at a time, and returns the rows with their results. Two faults are
// exceptions. A leaderKilled trial runs alone, because its frequent writes need the CPUs. The trials of the [busy]
// fault run last, because it loads all CPUs with processes in endless loops ("spinners").
func measureAll(ctx context.Context, c *Suite) []*row {
	rows, rounds := plan(c)
	s := scheduler{Options: c.Options}
	slots := make(chan struct{}, c.parallel)
	var running sync.WaitGroup
	var busyRounds [][]job
	doNothing := func() error { return nil }
	for _, round := range rounds {
		if round[0].trial.Fault.Kind == busy {
			busyRounds = append(busyRounds, round)
			continue
		}
		for _, j := range round {
			if j.trial.Fault.Kind == leaderKilled {
				running.Wait()
				s.run(ctx, j, doNothing)
				continue
			}
			slots <- struct{}{}
			running.Go(func() {
				s.run(ctx, j, doNothing)
				<-slots
			})
		}
	}

	running.Wait()
	for _, round := range busyRounds {
		s.runBusy(ctx, round)
	}
	return rows
}

// runBusy runs the jobs of the busy fault at the same time, so that all systems compete with the same spinning
// processes. Each job waits just before its fault, and the spinners start when all jobs have got that far.
func (s *scheduler) runBusy(ctx context.Context, jobs []job) {
	var running, preparing sync.WaitGroup
	var spinners []*proccluster.Process
	startSpinners := sync.OnceValue(func() error {
		preparing.Wait()
		for range busyPerCore * runtime.NumCPU() {
			p, err := proccluster.Start(proccluster.Command{
				Name: "busy process",
				Path: "sh",
				Args: []string{"-c", "while :; do :; done"},
				Log:  os.DevNull,
			})
			if err != nil {
				return err
			}
			spinners = append(spinners, p)
		}
		return nil
	})
	preparing.Add(len(jobs))
	for _, j := range jobs {
		running.Go(func() {
			markPrepared := sync.OnceFunc(preparing.Done)
			defer markPrepared() // a job that fails early must not block the others
			s.run(ctx, j, func() error {
				markPrepared()
				return startSpinners()
			})
		})
	}

	running.Wait()
	for _, p := range spinners {
		_ = p.Kill() // at the latest, it dies with this process
	}
}

// run runs a job, and adds its result or error to its row. It calls beforeFault as [spawnTrial] does.
func (s *scheduler) run(ctx context.Context, j job, beforeFault func() error) {
	r, err := spawnTrial(ctx, j.trial, beforeFault)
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

// spawnTrial runs t in a child process with a new network namespace. When the child is ready, the parent calls
// beforeFault(), and only then lets the child inject the fault.
func spawnTrial(ctx context.Context, t trial, beforeFault func() error) (r result, err error) {
	encoded, err := json.Marshal(t)
	if err != nil {
		return r, err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe", TrialCommand, string(encoded))
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	// Only root can create a network namespace, so make the child the root of a new user namespace.
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}

	in, err := cmd.StdinPipe()
	if err != nil {
		return r, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return r, err
	}

	if err := cmd.Start(); err != nil {
		return r, fmt.Errorf("start a process in a new network namespace: %w", err)
	}
	_, err = out.Read(make([]byte, 1)) // the newline that says that the child is ready
	if err == nil {
		readyErr := beforeFault()
		closeErr := in.Close() // the child injects the fault now
		decodeErr := json.NewDecoder(out).Decode(&r)
		err = errors.Join(readyErr, closeErr, decodeErr)
	}

	if waitErr := cmd.Wait(); waitErr != nil {
		return r, waitErr
	}
	return r, err
}

// ServeTrial runs a trial in the child process; see [TrialCommand].
func ServeTrial(ctx context.Context, encoded string) error {
	var t trial
	if err := json.Unmarshal([]byte(encoded), &t); err != nil {
		return err
	}
	r, err := t.run(ctx, func() {
		// Report that the trial is ready, and wait until the parent closes the input.
		fmt.Println()
		_, _ = io.Copy(io.Discard, os.Stdin)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(t.Dir), err)
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}
