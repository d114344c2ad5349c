package compat_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

const (
	guidePath = "../../../docs/guides/compatibility.md"
	// shutdownTimeout is what the proxy's guide tells service managers to allow.
	shutdownTimeout = 30 * time.Second

	// balancerConfig precedes the guide's backend.
	balancerConfig = `global
    maxconn 500
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
frontend users
    bind %s
    log stderr format iso local0
    option httplog
    option dontlog-normal
    default_backend replicas
`
)

// A service is an application's replicas behind HAProxy, and its users.
type service struct {
	t       *testing.T
	app     application
	cluster *clustertest.Cluster
	users   *users

	command  string // as in the guide
	dataDir  string
	balancer *proccluster.Process
	slots    [replicaCount]slot
	replicas [replicaCount]replica // the latest in each slot
	started  int
}

// A slot is a server in HAProxy's configuration.
type slot struct{ listenAddr, metricsAddr, upstreamAddr string }

// A replica is one run of the proxy and its application. Names are never reused.
type replica struct {
	*proccluster.Process
	name string
}

// startService starts HAProxy, all replicas but the last, and the users.
func startService(cluster *clustertest.Cluster, app application) *service {
	t := cluster.T
	guide, err := os.ReadFile(guidePath)
	require.NoError(t, err)
	section := find(t, `(?s)\n## `+regexp.QuoteMeta(app.section)+`\n(.*?)\n## `, string(guide))
	s := &service{
		t: t, app: app, cluster: cluster, dataDir: t.TempDir(),
		command: find(t, "(?s)```sh\n(leasenode proxy .*?)```", section),
	}
	for i := range s.slots {
		s.slots[i] = slot{listenAddr: cluster.FreeAddr(), metricsAddr: cluster.FreeAddr(), upstreamAddr: cluster.FreeAddr()}
	}
	// A backend in the section overrides the guide's first one.
	url := s.startBalancer(find(t, "(?s)```text\n(backend .*?)```", section+string(guide)))
	s.awaitReady(0) // HAProxy presumes that a server is ready until its first check
	for i := range replicaCount - 1 {
		s.startReplica(i)
	}
	s.awaitReady(replicaCount - 1)
	s.users = startUsers(t, app, url)
	return s
}

// startReplica runs the guide's command with the addresses of a slot.
func (s *service) startReplica(i int) replica {
	slot := s.slots[i]
	command := strings.NewReplacer(
		"leasenode proxy", `exec "$0" proxy --endpoints `+strings.Join(s.cluster.Endpoints(), ","),
		":8080", slot.listenAddr,
		":8081", slot.metricsAddr,
		"3000", s.port(slot.upstreamAddr),
	).Replace(s.command)
	s.started++
	name := fmt.Sprintf("replica%d", s.started)
	process := start(s.t, proccluster.Command{
		Name: name, Dir: "testdata/servers", Path: "sh", Args: []string{"-c", command, s.cluster.Binary},
		Env: append(os.Environ(), "REPLICA="+name, "DATA_DIR="+s.dataDir),
	})
	s.replicas[i] = replica{Process: process, name: name}
	return s.replicas[i]
}

// startBalancer starts HAProxy with a backend from the guide, and returns the URL for users.
func (s *service) startBalancer(backend string) string {
	for i, slot := range s.slots {
		documented := fmt.Sprintf("10.0.0.%d:8080 check port 8081", i+1)
		require.Contains(s.t, backend, documented)
		backend = strings.Replace(backend, documented, slot.listenAddr+" check port "+s.port(slot.metricsAddr), 1)
	}
	addr := s.cluster.FreeAddr()
	config := fmt.Sprintf(balancerConfig, addr) + backend
	path := filepath.Join(s.t.TempDir(), "haproxy.cfg")
	require.NoError(s.t, os.WriteFile(path, []byte(config), 0o600))
	s.balancer = start(s.t, proccluster.Command{Name: "haproxy", Path: "haproxy", Args: []string{"-db", "-f", path}})
	return "http://" + addr
}

// awaitReady waits until HAProxy sends requests to exactly n replicas.
func (s *service) awaitReady(n int) {
	s.t.Helper()
	// HAProxy logs the number of active servers whenever it changes.
	active := regexp.MustCompile(`\. (\d+) active and`)
	polltest.Eventually(s.t, clustertest.Timeout, fmt.Sprintf("HAProxy to have %d ready replicas", n), func() bool {
		counts := active.FindAllStringSubmatch(s.balancer.Output(), -1)
		return len(counts) > 0 && counts[len(counts)-1][1] == strconv.Itoa(n)
	})
}

func (s *service) port(addr string) string {
	_, port, err := net.SplitHostPort(addr)
	require.NoError(s.t, err)
	return port
}

// start starts a process that stops with the test, and prints its log if the test failed.
func start(t *testing.T, command proccluster.Command) *proccluster.Process {
	command.Log = filepath.Join(t.TempDir(), "log")
	process, err := proccluster.Start(command)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last log lines of %s:\n%s", command.Name, process.LastLines(40))
		}
		assert.NoError(t, process.Kill())
	})
	return process
}

// find returns the first group of a pattern that must match in a part of the guide.
func find(t *testing.T, pattern, text string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	require.NotNil(t, match, "the guide has no match for %q", pattern)
	return match[1]
}
