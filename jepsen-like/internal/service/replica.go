package service

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	startTimeout = time.Minute
	// stopTimeout is the time from SIGTERM to SIGKILL, as in Kubernetes.
	stopTimeout = 30 * time.Second
)

// replica is a replica of the service, across its restarts. The same type runs the adapter, an optional program that
// translates the harness's HTTP requests for a service with another protocol. Only the goroutine that injects faults
// changes it.
type replica struct {
	*Config
	name, listen string // listen is the address at which it serves clients
	metrics      string // the address of its /readyz
	args, env    []string
	route        *cluster.Route     // carries its connections to the cluster
	peerLink     *faultynet.Link    // sets the faults of peerProxy
	peerProxy    *faultynet.Proxy   // forwards from the advertised address, which other replicas use, to listen
	s3           *faultystore.Proxy // injects faults into its requests to S3; nil for another store
	mount        faultystore.Mount  // its own path to a shared directory; zero for another store
	inRotation   atomic.Bool        // clients send requests to it, as they would behind a load balancer

	process *proccluster.Process // nil while it is meant to be down
	// allProcesses is the process and its descendants, as scanProcesses last found them. appProcesses are those
	// without children: the application itself, without a supervisor such as leasenode proxy.
	allProcesses, appProcesses []*os.Process
}

// registerReplica prepares a replica's addresses, network and command, and adds it to s.all. It does not start it.
func (s *Service) registerReplica(name string, command []string) (*replica, error) {
	addrs, err := s.ports.Addrs(3)
	if err != nil {
		return nil, err
	}
	listen, advertise := addrs[0], addrs[1]
	r := &replica{Config: s.Config, name: name, listen: listen, args: slices.Clone(command), peerLink: faultynet.NewLink()}
	r.metrics = addrs[2]
	r.route, err = s.Cluster.OpenRoute()
	if err != nil {
		return nil, err
	}

	r.peerProxy, err = faultynet.Open(faultynet.Config{
		Listen:     advertise,
		Target:     r.listen,
		Upstream:   r.peerLink,
		Downstream: r.peerLink,
	})
	if err != nil {
		return nil, err
	}

	s.all = append(s.all, r)
	dir, err := r.connectStore(s.random.Uint64())
	if err != nil {
		return nil, err
	}

	// The replica gets each setting in two ways: as an environment variable, and through a placeholder in its
	// command.
	_, port, _ := net.SplitHostPort(r.listen)
	for _, v := range []struct{ placeholder, variable, value string }{
		{"{endpoints}", "LEASENODE_ENDPOINTS", strings.Join(r.route.Endpoints(), ",")},
		{"{listen}", "LEASENODE_LISTEN", r.listen},
		{"{port}", "PORT", port},
		{"{advertise}", "LEASENODE_ADVERTISE", advertise},
		{"{metrics}", "LEASENODE_METRICS_ADDR", r.metrics},
		{"{dir}", "LEASENODE_RESOURCE", dir},
		{"{name}", "LEASENODE_HOLDER", name},
	} {
		r.env = append(r.env, v.variable+"="+v.value)
		for i := range r.args {
			r.args[i] = strings.ReplaceAll(r.args[i], v.placeholder, v.value)
		}
	}
	r.env = append(r.env, "LEASENODE_SHUTDOWN_DELAY=0s") // the harness needs no time to notice a shutdown
	r.env = append(r.env, "TMPDIR="+r.tempDir())
	return r, nil
}

// tempDir has the replica's local files. As in a container, they do not survive its exit.
func (r *replica) tempDir() string { return filepath.Join(r.Dir, "holders", r.name+".tmp") }

// removeTempDir tries twice, because a descendant that was just killed can still create a file.
func (r *replica) removeTempDir() error {
	if err := os.RemoveAll(r.tempDir()); err == nil {
		return nil
	}
	time.Sleep(thinkTime)
	return os.RemoveAll(r.tempDir())
}

func (r *replica) record(what, detail string) {
	r.Recorder.AddEvent(history.NodeEvent{Node: r.name, What: what, At: r.Now(), Detail: detail})
}

// start starts the replica's process, and waits until it accepts connections.
func (r *replica) start(ctx context.Context) (err error) {
	if err := os.MkdirAll(r.tempDir(), 0o700); err != nil {
		return err
	}
	log := filepath.Join(r.Dir, "holders", r.name+".log")
	// env(1) sets the variables, and looks for the command in a PATH that includes the leasenode binary.
	args := slices.Concat(r.env, []string{"PATH=" + os.Getenv("PATH") + ":" + r.BinaryDir}, r.args)
	r.process, err = proccluster.Start(proccluster.Command{Name: r.name, Path: "/usr/bin/env", Args: args, Log: log})
	if err != nil {
		return err
	}

	r.record("started", "")
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = proccluster.Cluster{r.process}.Await(ctx, func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", r.listen)
		if err == nil {
			err = conn.Close()
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("%s did not listen on {listen} or $PORT: %w\n%s", r.name, err, r.process.LastLines(5))
	}
	r.scanProcesses()
	r.inRotation.Store(true)
	return nil
}

// scanProcesses updates the lists of the replica's processes. A supervisor puts its children in other process
// groups, so each must be signaled by itself.
func (r *replica) scanProcesses() {
	if r.process != nil && r.process.Running() {
		r.allProcesses, r.appProcesses = r.process.Tree()
	}
}

// signal calls send() for each process. It ignores errors, because a process may have exited.
func signal(processes []*os.Process, send func(*os.Process) error) {
	for _, p := range processes {
		_ = send(p)
	}
}

func suspend(p *os.Process) error { return cluster.PID(p.Pid).Stop() }
func resume(p *os.Process) error  { return cluster.PID(p.Pid).Continue() }

// stop sends SIGTERM to the process, and kills whatever is left after its exit.
func (r *replica) stop(ctx context.Context) error {
	r.inRotation.Store(false)
	r.scanProcesses()
	if r.process != nil && ctx.Err() == nil {
		_ = r.process.Stop(stopTimeout) // r.kill() records how it has exited
	}
	return r.kill(ctx)
}

// kill kills all processes of the replica, and removes its local files.
func (r *replica) kill(context.Context) error {
	r.inRotation.Store(false)
	if r.process == nil {
		return nil
	}
	signal(slices.Concat(r.appProcesses, r.allProcesses), (*os.Process).Kill)
	err := r.process.Kill()
	r.record("exited", r.process.ExitReason())
	r.process = nil
	r.allProcesses = nil
	r.appProcesses = nil
	r.peerProxy.Down() // refuse connections, as a dead process would
	return errors.Join(err, r.removeTempDir())
}

// revive restarts the replica if it has exited on its own, as a service manager would.
func (r *replica) revive(ctx context.Context) error {
	if r.process == nil || r.process.Running() {
		return nil
	}
	killErr := r.kill(ctx)
	startErr := r.start(ctx)
	return errors.Join(killErr, startErr)
}

// owns guesses whether l is a lease of this replica. A service chooses its own owner names, so it looks in the
// owner and the attributes for the replica's name or one of its ports, and in the owner for ":PID:".
func (r *replica) owns(l lease.Record) bool {
	words := regexp.MustCompile(`\w+`).FindAllString(fmt.Sprint(l.Owner, " ", l.Attributes), -1)
	for _, word := range words {
		isPort := strings.HasSuffix(r.listen, ":"+word) || strings.HasSuffix(r.peerProxy.Addr(), ":"+word)
		if word == r.name || isPort {
			return true
		}
	}
	return slices.ContainsFunc(r.allProcesses, func(p *os.Process) bool {
		return strings.Contains(l.Owner, fmt.Sprintf(":%d:", p.Pid))
	})
}

// inParallel calls f for all items concurrently, waits for the calls, and returns the first error.
func inParallel[T any](ctx context.Context, items []T, f func(T, context.Context) error) error {
	var group errgroup.Group
	for _, item := range items {
		group.Go(func() error { return f(item, ctx) })
	}
	return group.Wait()
}
