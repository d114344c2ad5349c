package tenants

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file has the phases of "bench sqlite" with a fixed key: standby and busy. Their database is tenant 0.

const (
	fixedKey = "main"
	// writePause is the mean pause between two writes, and so limits how precisely an outage is measured.
	writePause = 50 * time.Millisecond
	// writingTime passes between the first write and a fault, so that the standby's copy is behind.
	writingTime = 2 * time.Second

	// busyOutageMax is the target for the worst busy takeover, in seconds. It is what that took on two cores before
	// standbys kept a copy.
	busyOutageMax = 2.6
)

// pair is a service with a fixed key. Its leader and its standby are proxies 0 and 1, in either order.
type pair struct {
	*service
	leader int
}

func (p *pair) standby() int { return 1 - p.leader }

// pairFault ends a leader, whose application has that process ID.
type pairFault struct {
	name   string
	inject func(p *pair, appPID int) error
}

func (*pair) crashServer(appPID int) error { return syscall.Kill(appPID, syscall.SIGKILL) }

// loseHost kills the proxy, which then cannot release its lease. Its application dies with it.
func (p *pair) loseHost(int) error { return p.proxies[p.leader].Kill() }

func (p *pair) handOver(int) error { return p.stopProxy(p.leader) }

// standbyPhase compares the takeovers of a small and a large database, and counts the requests of an idle standby.
func (t *sqliteTrial) standbyPhase(ctx context.Context) error {
	small, err := t.timeTakeovers(ctx, smallMB)
	if err != nil {
		return err
	}

	// To save a minute, the small database idles during the takeovers of the large one. Its standby has its own link.
	link, err := startS3Link(t.store.link.target.String())
	if err != nil {
		return err
	}
	defer link.Close()
	small.env = append(small.env, "AWS_ENDPOINT_URL="+link.URL)
	if err := t.startStandby(ctx, small); err != nil {
		return err
	}
	requests := func() float64 { return float64(link.requests.Load() + link.manifestReads.Load()) }
	began, before := time.Now(), requests()

	if _, err := t.timeTakeovers(ctx, t.scale.standbyMB); err != nil {
		return err
	}
	wakeup.Sleep(ctx, time.Minute-time.Since(began))
	t.results.check("idle standby, requests to the store per minute",
		(requests()-before)/time.Since(began).Minutes(), atMost(15))
	t.results.sanityCheck("requests on the standby's own link", requests(), atLeast(1))
	return nil
}

// timeTakeovers injects each fault into a new service, with a new standby each time. It leaves only a leader running.
func (t *sqliteTrial) timeTakeovers(ctx context.Context, sizeMB int) (*pair, error) {
	p, err := t.startLeader(ctx, sizeMB)
	if err != nil {
		return nil, err
	}
	faults := []pairFault{
		{"server crashed", (*pair).crashServer}, {"host lost", (*pair).loseHost}, {"handover", (*pair).handOver},
	}
	for _, fault := range faults {
		if err := t.startStandby(ctx, p); err != nil {
			return nil, err
		}
		outage, err := p.takeOver(ctx, newWriters(p.service), writingTime, fault)
		if err != nil {
			return nil, err
		}
		const figure = "%s, seconds without a write at %d MB"
		t.results.record(fmt.Sprintf(figure, fault.name, sizeMB), outage)
		if sizeMB != smallMB {
			added := outage - t.results.last(fmt.Sprintf(figure, fault.name, smallMB))
			t.results.check(fault.name+", seconds that the larger database adds", added, atMost(1))
		}
		if err := p.proxies[p.standby() : p.standby()+1].Kill(); err != nil {
			return nil, err
		}
		p.proxies[p.standby()] = nil
	}
	return p, p.scan(ctx, p.leader, []int{0})
}

// busyPhase crashes the server again and again, while 1 MB of its rows is rewritten every second.
func (t *sqliteTrial) busyPhase(ctx context.Context) error {
	busy := t.scale.busy
	p, err := t.startLeader(ctx, busy.sizeMB)
	if err != nil {
		return err
	}
	if err := t.startStandby(ctx, p); err != nil {
		return err
	}
	everySecond := time.NewTicker(time.Second)
	defer everySecond.Stop()

	var outages []float64
	random := rand.New(rand.NewPCG(1, 1)) // the same in each run, so that versions can be compared
	for range busy.count {
		w := newWriters(p.service)
		w.rewrites = everySecond.C
		// Ten such waits rewrite more than 100 MB, which makes the leader store a new snapshot.
		wait := time.Duration(6000+random.IntN(12000)) * time.Millisecond
		outage, err := p.takeOver(ctx, w, wait, pairFault{"server crashed", (*pair).crashServer})
		if err != nil {
			return err
		}
		outages = append(outages, outage)
		t.results.record(t.figure("seconds without a write at %d MB", busy.sizeMB), outage)
	}
	t.results.check(t.figure("worst of %d takeovers, seconds", busy.count), slices.Max(outages), atMost(busyOutageMax))
	return p.scan(ctx, p.leader, []int{0})
}

// startLeader starts a service with an imported database, and returns when its only proxy serves it.
func (t *sqliteTrial) startLeader(ctx context.Context, sizeMB int) (*pair, error) {
	s, err := t.newService(mode(fmt.Sprint("fixed-key-", sizeMB)))
	if err != nil {
		return nil, err
	}
	s.hasFixedKey, s.flags = true, []string{"--sqlite", t.location(s)}
	if err := t.importTenants(ctx, s, []int{0}, sizeMB); err != nil {
		return nil, err
	}
	if err := t.startReplica(ctx, s, 0); err != nil {
		return nil, err
	}
	return &pair{service: s}, newWriters(s, 0).write(ctx, 0, 1)
}

// startStandby starts a proxy that has nothing on its disk, and returns when it has been idle for a second.
func (t *sqliteTrial) startStandby(ctx context.Context, p *pair) error {
	const idleCPU = 20 * time.Millisecond
	if err := t.startReplica(ctx, p.service, p.standby()); err != nil {
		return err
	}
	for before := time.Duration(0); ctx.Err() == nil; {
		wakeup.Sleep(ctx, time.Second)
		used, err := proc.CPUOf(p.proxies[p.standby()].PID())
		if err != nil || used-before <= idleCPU {
			return err
		}
		before = used
	}
	return ctx.Err()
}

// takeOver lets w write through the standby, injects the fault after a wait, and returns the longest time without an
// acknowledged write, in seconds. The standby must then serve the key, with all acknowledged rows.
func (p *pair) takeOver(ctx context.Context, w *writers, wait time.Duration, fault pairFault) (float64, error) {
	read := query{proxy: p.standby()}
	old, err := p.query(ctx, read)
	if err != nil {
		return 0, err
	}
	w.routeTo(p.standby())
	err = w.during(ctx, []int{0}, writePause, func() error {
		wakeup.Sleep(ctx, wait)
		p.trial.logf("%s: %s", p.proxies[p.leader], fault.name)
		return fault.inject(p, old.pid)
	})
	if err != nil {
		return 0, err
	}
	p.trial.logf("%v without a write", w.longestGap)

	successor, err := p.query(ctx, read)
	if err != nil {
		return 0, err
	}
	processes, _ := p.proxies[p.standby()].Tree()
	if !slices.ContainsFunc(processes, func(process *os.Process) bool { return process.Pid == successor.pid }) {
		return 0, fmt.Errorf("%s: the standby has not taken over", fault.name)
	}
	p.leader = p.standby()
	return w.longestGap.Seconds(), nil
}
