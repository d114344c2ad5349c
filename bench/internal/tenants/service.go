package tenants

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

const (
	replicas    = 3
	replicasMax = replicas + 1 // after a scale-out
)

//go:embed app.js
var app string

// mode is how an application manages its state. It is also the name of the service.
type mode string

const (
	withCallbacks    mode = "callbacks" // the proxy tells app.js when to start and stop a tenant
	withoutCallbacks mode = "no-callbacks"

	// These run sqliteapp instead of app.js.
	withSQLite          mode = "sqlite"           // the proxy provides the databases, with --sqlite
	withSQLiteCallbacks mode = "sqlite-callbacks" // the same, with start and stop callbacks
	withAlarms          mode = "sqlite-alarms"    // withSQLite, and --alarm
	withLocalFiles      mode = "local-files"      // the application opens its own databases
	withoutState        mode = "no-state"         // there are no databases
)

// service is a set of proxies and, optionally, their load balancer.
type service struct {
	trial  *trial
	mode   mode
	ports  *portblock.Block
	client *http.Client
	env    []string // of its processes; nil for the environment of this process

	// These are only for sqliteapp.
	flags        []string // additional flags of its proxies
	hasFixedKey  bool     // instead of a key for each tenant
	acknowledged ledger

	// These are indexed by replica. A proxy that has not been started is nil.
	proxies      proccluster.Cluster
	addrs        []string
	metricsAddrs []string
	prefixes     map[int][]string // optional words before the command of a proxy

	balancer     *proccluster.Process
	balancerAddr string
}

// newService allocates a service without starting it. The trial closes it.
func (t *trial) newService(m mode) (*service, error) {
	ports, err := portblock.Claim()
	if err != nil {
		return nil, err
	}
	// Each replica needs an address for requests and one for metrics, and the load balancer needs one.
	addrs, err := ports.Addrs(2*replicasMax + 1)
	if err != nil {
		return nil, errors.Join(err, ports.Close())
	}

	s := &service{
		trial:        t,
		mode:         m,
		ports:        ports,
		client:       &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}},
		proxies:      make(proccluster.Cluster, replicasMax),
		addrs:        addrs[:replicasMax],
		metricsAddrs: addrs[replicasMax : 2*replicasMax],
		balancerAddr: addrs[2*replicasMax],
	}
	t.services = append(t.services, s)
	return s, nil
}

func (s *service) close() error {
	s.client.CloseIdleConnections()
	err := append(proccluster.Cluster{s.balancer}, s.proxies...).Kill()
	return errors.Join(err, s.ports.Close())
}

// startProcess runs a command with its output in a log file of the trial.
func (s *service) startProcess(name string, command []string) (*proccluster.Process, error) {
	name = fmt.Sprintf("%s-%s", s.mode, name)
	return proccluster.Start(proccluster.Command{
		Name: name,
		Path: command[0],
		Args: command[1:],
		Env:  s.env,
		Log:  filepath.Join(s.trial.dir, name+".log"),
	})
}

// startProxy runs "leasenode proxy" as replica i, and waits until it is ready.
func (s *service) startProxy(ctx context.Context, i int, args ...string) error {
	key := "/tenants/{key}/"
	if s.hasFixedKey {
		key = fixedKey
	}
	command := []string{
		s.trial.Leasenode, "proxy",
		"--endpoints", strings.Join(s.trial.cluster.Addrs(), ","),
		"--service", string(s.mode),
		"--listen", s.addrs[i],
		"--metrics-addr", s.metricsAddrs[i],
		"--key", key,
	}
	proxy, err := s.startProcess(fmt.Sprint("proxy", i), slices.Concat(s.prefixes[i], command, args))
	if err != nil {
		return err
	}
	s.proxies[i] = proxy
	return s.proxies.Await(ctx, func(ctx context.Context) error {
		_, err := sut.Fetch(ctx, "http://"+s.metricsAddrs[i]+"/readyz")
		return err
	})
}

// startReplica starts proxy i with app.js.
func (s *service) startReplica(ctx context.Context, i int) error {
	if s.mode == withCallbacks {
		return s.startProxy(ctx, i, "--callback", "/leasenode", "--", "node", "-e", app, "callbacks")
	}
	return s.startProxy(ctx, i, "--", "node", "-e", app)
}

func (s *service) startReplicas(ctx context.Context) error {
	for i := range replicas {
		if err := s.startReplica(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

// started returns the proxies that have been started. Replicas start in order.
func (s *service) started() proccluster.Cluster {
	if next := slices.Index(s.proxies, nil); next >= 0 {
		return s.proxies[:next]
	}
	return s.proxies
}

// keys returns the number of keys on each replica that has been started.
func (s *service) keys(ctx context.Context) ([]float64, error) {
	return s.metric(ctx, "leasenode_replica_keys")
}

// metric returns the value of a metric on each replica that has been started.
func (s *service) metric(ctx context.Context, name string) ([]float64, error) {
	var counts []float64
	for i, proxy := range s.started() {
		metrics, err := sut.Scrape(ctx, "http://"+s.metricsAddrs[i]+"/metrics")
		if err != nil {
			return nil, err
		}
		count, ok := metrics[name]
		if !ok {
			return nil, fmt.Errorf("%s does not report %s", proxy, name)
		}
		counts = append(counts, count)
	}
	return counts, nil
}
