//go:build unix

package clients_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// rolePrefix begins all keys of the roles.
const rolePrefix = "roles/"

// roles are the processes that must get through whatever a scenario does to their cluster: a leader in the middle of a
// step, a standby, a watcher, and a client that is idle until afterward. A scenario begins with startRoles, and ends
// with wantUnharmed.
type roles struct {
	t        *testing.T
	cluster  *clustertest.Cluster
	config   driverConfig
	language language
	resource *resource

	elections []*election
	watcher   *driver
	idle      *driver
	// owners is the watcher's table of epochs by key, as far as the test has read its events.
	owners map[string]uint64
	// relays has one relay for each process, if config.relayed is set.
	relays []*relay
}

// A style is a way to write a candidate: a program that takes part in elections. Each step of its work is a request to
// the resource. It prints "stopped" when its work ends. On SIGTERM, it prints "stopping", and shuts down.
type style string

const (
	// waiting work ends only between two steps, and its holder waits for that.
	waiting style = "waiting"
	// interrupted work runs in a thread. Its holder cancels the task that awaits it, while the step goes on.
	interrupted style = "interrupted"
	// supervised work is a command under "leasenode lock", which exits instead of reacquiring its key.
	supervised style = "lock"
)

// election has two candidates for a key. Unless they are supervised, the standby also leads a second key meanwhile.
type election struct {
	style           style
	key             string
	leader, standby *driver
	epoch           uint64 // of the leader
}

func (e *election) secondKey() string { return e.key + "/second" }

// keys returns all keys on which the candidates work.
func (e *election) keys() []string {
	if e.style == supervised {
		return []string{e.key}
	}
	return []string{e.key, e.secondKey()}
}

// startRoles returns once each leader is in a step, each standby waits, and the watcher has listed the keys.
func (l language) startRoles(t *testing.T, config driverConfig, cluster *clustertest.Cluster) *roles {
	t.Helper()
	r := &roles{t: t, cluster: cluster, config: config, language: l, resource: startResource(t)}
	abandon(cluster, rolePrefix+"crashed")
	r.idle = r.start(l, config)
	r.watcher = r.start(l, config)
	for _, s := range l.styles {
		e := &election{style: s, key: rolePrefix + string(s)}
		e.leader = r.startCandidate(config, s, e.key)
		r.elections = append(r.elections, e)
	}
	for _, e := range r.elections {
		e.epoch = r.resource.await(e.key).Epoch
	}
	r.startStandbys(r.elections...)

	// The listing must have neither of these two former owners.
	r.idle.do(driverRequest{Op: "job", Key: rolePrefix + "job"}, "finished")
	awaitFree(cluster, rolePrefix+"crashed")
	r.watcher.do(driverRequest{Op: "watch", Prefix: rolePrefix}, "reset")
	r.owners = map[string]uint64{}
	r.readListing()
	r.wantWatching()
	return r
}

// abandon acquires key for an owner that neither renews nor releases it.
func abandon(cluster *clustertest.Cluster, key string) {
	cluster.T.Helper()
	_, err := cluster.Dial().Acquire(cluster.T.Context(), lease.AcquireRequest{Key: key, Owner: "crashed", TTL: time.Second})
	require.NoError(cluster.T, err)
}

func (r *roles) start(l language, config driverConfig) *driver {
	r.t.Helper()
	if !config.relayed {
		return l.start(r.t, config, r.cluster)
	}
	d, relay := l.startRelayed(r.t, config, r.cluster)
	r.relays = append(r.relays, relay)
	return d
}

func (r *roles) startCandidate(config driverConfig, s style, keys ...string) *driver {
	r.t.Helper()
	l := r.language
	config.Candidate = &candidateConfig{Style: s, Keys: keys, ResourcePort: r.resource.port}
	if s == supervised {
		l.command = func(t *testing.T) *exec.Cmd {
			return groupCommand(t, r.cluster.Binary, "lock", keys[0], "--ttl", fmt.Sprint(config.TTLMs, "ms"),
				"--timeout", callTimeout().String(), "--", os.Args[0], "-test.run=^TestGoDriver$")
		}
	}
	return r.start(l, config)
}

func (r *roles) startStandbys(elections ...*election) {
	r.t.Helper()
	for _, e := range elections {
		e.standby = r.startCandidate(r.config, e.style, e.keys()...)
	}
	for _, e := range elections {
		r.awaitWaiters(e.key, 1)
		for _, key := range e.keys() {
			r.resource.await(key)
		}
	}
}

func (r *roles) awaitWaiters(key string, n int) {
	r.t.Helper()
	c := r.cluster.Dial()
	r.cluster.Eventually(fmt.Sprint(key, " has ", n, " waiters"), func(ctx context.Context) bool {
		page, err := c.Waiters(ctx, lease.WaitersRequest{Key: key})
		return err == nil && len(page.Waiters) == n
	})
}

// wantUnharmed checks each role, and then stops all processes, which must exit with 0.
func (r *roles) wantUnharmed() {
	r.t.Helper()
	r.idle.do(driverRequest{Op: "job", Key: rolePrefix + "job"}, "finished")
	r.wantWatching()
	for _, e := range r.elections {
		for _, key := range e.keys() {
			former := r.resource.finish(key)
			require.Equal(r.t, former, r.resource.await(key), "next step")
		}
		r.awaitWaiters(e.key, 1)
		r.terminate(e.leader, e.style, []string{e.key}, nil)
		next := r.resource.await(e.key)
		require.Greater(r.t, next.Epoch, e.epoch, "epoch of the standby for "+e.key)
	}
	r.wantWatching()

	for _, e := range r.elections {
		r.terminate(e.standby, e.style, e.keys(), nil)
	}
	r.wantWatching()
	r.watcher.send(driverRequest{Op: "cancel"})
	r.watcher.wantExit()
	r.idle.wantExit()
}

// replaceStandbys terminates each standby while it waits, and starts another, as a deployment does.
func (r *roles) replaceStandbys() {
	r.t.Helper()
	for _, e := range r.elections {
		if e.style == supervised {
			require.NoError(r.t, e.standby.process.Signal(syscall.SIGTERM))
			require.Equal(r.t, "signal: terminated", e.standby.awaitExit().String(), "exit of a waiting lock")
			r.awaitWaiters(e.key, 0)
		} else {
			r.terminate(e.standby, e.style, []string{e.secondKey()}, []string{e.key})
		}
	}
	r.startStandbys(r.elections...)
}

// terminate sends SIGTERM to a candidate that is in a step for each key in led, and is the only one to wait for those
// in awaited. It must give up its waits, keep its keys until the steps have ended, and exit with 0.
func (r *roles) terminate(d *driver, s style, led, awaited []string) {
	r.t.Helper()
	c := r.cluster.Dial()
	require.NoError(r.t, d.process.Signal(syscall.SIGTERM))
	d.expect("stopping")
	for _, key := range awaited {
		r.awaitWaiters(key, 0)
	}

	// The holder cannot wait for an interrupted step, which has one margin. Only a long margin leaves time for checks.
	outlastsTest := s == interrupted && r.config.TTLMs == scenarioLongTTLMs
	var steps []step
	for _, key := range led {
		if outlastsTest {
			r.cluster.Eventually(key+" is released", func(context.Context) bool {
				return slices.ContainsFunc(history(r.t, c, key), releases(r.resource.await(key).Epoch))
			})
		}
		if outlastsTest || s != interrupted {
			result := read(r.t, c, key)
			require.Equal(r.t, r.resource.await(key).Epoch, result.Record.Epoch, "epoch of "+key+" during the last step")
			require.Positive(r.t, result.Remaining, "remaining time of "+key+" during the last step")
		}
		steps = append(steps, r.resource.finishLast(key))
	}
	require.Zero(r.t, d.awaitExit().ExitCode(), "exit code of the leader of %v", led)

	for _, step := range steps {
		require.True(r.t, slices.ContainsFunc(history(r.t, c, step.Key), releases(step.Epoch)), step.Key+" is released")
		if outlastsTest {
			_, err := c.Evict(r.t.Context(), lease.EvictRequest{Key: step.Key, Epoch: step.Epoch, Mode: lease.EvictNow})
			require.NoError(r.t, err)
		}
	}
}

func releases(epoch uint64) func(lease.HistoryEntry) bool {
	return func(e lease.HistoryEntry) bool { return e.Op == lease.OpRelease && e.Epoch == epoch }
}

// loseCluster kills all nodes while the leaders are in a step, and then lets them work as fast as they can. The returned
// function waits until all work has stopped for lack of renewals.
func (r *roles) loseCluster() (wantStopped func()) {
	r.t.Helper()
	r.cluster.KillAll()
	ctx, cancel := context.WithCancel(r.t.Context())
	var finishing sync.WaitGroup
	r.t.Cleanup(finishing.Wait)
	finishing.Go(func() {
		polltest.Until(polltest.Limit(), func() bool {
			r.resource.finishAll()
			return ctx.Err() != nil
		})
	})

	return func() {
		r.t.Helper()
		for _, e := range r.elections {
			if e.style == supervised {
				require.Equal(r.t, 4, e.leader.awaitExit().ExitCode(), "exit code of lock")
			} else {
				e.leader.expect("stopped")
				e.standby.expect("stopped")
			}
		}
		cancel()
		finishing.Wait()
		r.resource.finishAll() // lock may have killed its command in a step
	}
}

// wantResumed waits until all keys have work again after an outage. The cluster's clock has stood still, so a leader
// that has survived must continue at its epoch.
func (r *roles) wantResumed() {
	r.t.Helper()
	for _, e := range r.elections {
		former := e.epoch
		r.awaitLeader(e)
		if e.style == supervised {
			require.Greater(r.t, e.epoch, former, "epoch of "+e.key)
		} else {
			require.Equal(r.t, former, e.epoch, "epoch of "+e.key)
		}
	}
}

// wantRestored waits until all keys have work again, in a restored cluster.
func (r *roles) wantRestored() {
	r.t.Helper()
	for _, e := range r.elections {
		r.awaitLeader(e)
		for _, key := range e.keys() {
			require.Greater(r.t, r.resource.await(key).Epoch, uint64(minRestoredEpoch), "epoch of "+key)
		}
	}
}

// awaitLeader waits for a step of either candidate, and gives the election its leader and standby back.
func (r *roles) awaitLeader(e *election) {
	r.t.Helper()
	for _, key := range e.keys() {
		r.resource.await(key)
	}
	first := r.resource.await(e.key)
	e.epoch = first.Epoch
	switch {
	case e.style == supervised: // a service manager restarts the lock that has exited
		e.leader = e.standby
		r.startStandbys(e)
	case first.PID == e.standby.process.Pid: // it has both keys, so the former leader must still be able to take over
		r.awaitWaiters(e.key, 1)
		r.terminate(e.standby, e.style, e.keys(), nil)
		e.epoch = r.resource.await(e.key).Epoch
		require.Greater(r.t, e.epoch, first.Epoch, "epoch of the former leader of "+e.key)
		r.startStandbys(e)
	}
}

// wantWatching checks that the watcher sees a new grant, and that its table then has exactly the owners that work.
func (r *roles) wantWatching() {
	r.t.Helper()
	c, marker := r.cluster.Dial(), rolePrefix+rand.Text()
	want := r.resource.epochs()
	for _, e := range r.elections {
		for _, key := range e.keys() {
			if want[key] == 0 {
				awaitFree(r.cluster, key)
			}
		}
	}
	release := occupy(r.t, c, marker)
	defer release()
	want[marker] = read(r.t, c, marker).Record.Epoch

	for r.owners[marker] == 0 {
		switch event := r.watcher.next(); {
		case event.Event == "reset":
			clear(r.owners)
			r.readListing()
		case event.Event != "changed":
			r.t.Fatalf("the watcher reported %+v", event)
		case event.Reason == "acquired":
			r.owners[event.Key] = event.Epoch
		default:
			delete(r.owners, event.Key)
		}
	}
	require.Equal(r.t, want, r.owners, "the watcher's epochs")
}

// readListing reads the watcher's events after a reset, until its table is complete.
func (r *roles) readListing() {
	r.t.Helper()
	for event := r.watcher.next(); event.Event != "synced"; event = r.watcher.next() {
		if event.Event == "reset" {
			clear(r.owners)
			continue
		}
		require.Equal(r.t, "listed", event.Event, "event %+v", event)
		r.owners[event.Key] = event.Epoch
	}
}
