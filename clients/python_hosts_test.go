//go:build unix

package clients_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/clustertest"
)

// gevent and eventlet replace Python's threads and sockets with cooperative ones. The client must work over TLS whether
// they do so before its import, before its first use, or later. python/tests/green.py has the checks. One of them needs
// a CA that has not signed the node's certificate.
func TestPythonUnderMonkeyPatching(t *testing.T) {
	longParallel(t)
	trusted := t.TempDir()
	untrusted := t.TempDir()
	require.NoError(t, certs.CreateCA(trusted, time.Now()))
	require.NoError(t, certs.CreateCA(untrusted, time.Now()))
	require.NoError(t, certs.Issue(trusted, certs.Request{Name: "n1", Hosts: []string{"127.0.0.1", "localhost"}}, time.Now()))
	ca := filepath.Join(trusted, certs.CAFile)
	cert, key := certs.Paths(trusted, "n1")
	cluster := scenarioCluster(t, 1) // initialized without TLS
	cluster.KillAll()
	cluster.Flags = func(int) []string {
		return []string{"--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, "--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", ca}
	}
	cluster.Start(0)
	endpoint := strings.Replace(cluster.Nodes[0].APIAddr, "127.0.0.1", "localhost", 1)
	for _, library := range []string{"gevent", "eventlet"} {
		for _, stage := range []string{"import", "use", "rest"} {
			t.Run(library+" before "+stage, func(t *testing.T) {
				cmd := python(t, []string{library}, "python/tests/green.py", library, stage, filepath.Join(untrusted, certs.CAFile))
				cmd.Env = append(cmd.Env, "LEASENODE_ENDPOINTS="+endpoint,
					"LEASENODE_TLS_CA="+ca, "LEASENODE_TLS_CERT="+cert, "LEASENODE_TLS_KEY="+key)
				outputIn(t, ".", cmd)
			})
		}
	}
}

// Three kinds of gunicorn workers and a Celery worker each run a job that holds a lock. Then the cluster's leader dies,
// and the servers reload. Each job must keep its lock until it is done, and the new workers must be able to take locks.
//
// A job (python/tests/hosted.py) talks to the test through files. It creates KEY.held once it has the lock. When the
// test creates KEY.stop, the job waits for one more renewal, releases the lock, and creates KEY.done.
func TestPythonServersHoldLocksThroughFailoverAndReload(t *testing.T) {
	longParallel(t)
	h := newPythonHost(t)
	servers := []pythonServer{h.gunicorn("sync"), h.gunicorn("gthread"), h.gunicorn("gevent"), h.celery()}
	for _, s := range servers {
		s.submit(s.name)
		h.await(s.name + ".held")
	}
	h.cluster.Kill(h.cluster.Leader())
	for _, s := range servers {
		require.NoError(t, s.process.Signal(syscall.SIGHUP))
		h.write(s.name+".stop", nil)
	}
	c := h.cluster.Dial()
	for _, s := range servers {
		h.await(s.name + ".done")
		h.cluster.Eventually(s.name+" releases its key and reloads", func(context.Context) bool {
			return remaining(t, c, s.name) == 0 && h.hasReloaded(s)
		})
		s.submit(s.name + "-reloaded")
		h.await(s.name + "-reloaded.held")
	}

	// Each of the two submissions to Celery has also queued the scheduled task, which must do its work only once.
	h.cluster.Eventually("both scheduled tasks end", func(context.Context) bool {
		return len(regexp.MustCompile(`send_report\S+ succeeded`).FindAllString(h.log("celery"), -1)) >= 2 // a reload can redeliver
	})
	require.Equal(t, 1, strings.Count(h.log("celery"), "sending the report"), "runs of the scheduled task")
}

// pythonHost runs the applications in python/tests/hosted*.py in one directory.
type pythonHost struct {
	t       *testing.T
	cluster *clustertest.Cluster
	dir     string
}

// pythonServer is a running gunicorn or Celery. Its name is also the key of its first job.
type pythonServer struct {
	name             string
	process          *os.Process
	started, stopped string           // what it logs when a worker starts, and when one stops
	submit           func(key string) // starts a job that holds key
}

func newPythonHost(t *testing.T) pythonHost {
	t.Helper()
	h := pythonHost{t: t, cluster: scenarioCluster(t, 3), dir: t.TempDir()}
	require.NoError(t, os.CopyFS(h.dir, os.DirFS("python/tests")))
	return h
}

func (h pythonHost) command(args ...string) *exec.Cmd {
	cmd := python(h.t, []string{"celery", "gevent", "gunicorn"}, args...)
	var endpoints []string
	for _, node := range h.cluster.Nodes {
		endpoints = append(endpoints, node.APIAddr)
	}
	cmd.Dir, cmd.Env = h.dir, append(cmd.Env, "LEASENODE_ENDPOINTS="+strings.Join(endpoints, ","))
	return cmd
}

func (h pythonHost) start(name string, args ...string) *os.Process {
	log, err := os.Create(filepath.Join(h.dir, name+".log"))
	require.NoError(h.t, err)
	defer log.Close()
	cmd := h.command(args...)
	cmd.Stdout = log
	cmd.Stderr = log
	require.NoError(h.t, cmd.Start())
	h.t.Cleanup(func() {
		_ = cmd.Wait() // killed by the test's context
		if h.t.Failed() {
			h.t.Log(h.log(name))
		}
	})
	return cmd.Process
}

// gunicorn starts a server with the given worker class. With --preload, it imports the application
// before it forks.
func (h pythonHost) gunicorn(worker string) pythonServer {
	addr := h.cluster.FreeAddr()
	process := h.start(worker, "-m", "gunicorn", "--preload", "-k", worker, "-b", addr, "--timeout", "300", "--graceful-timeout", "300", "hosted:wsgi")
	return pythonServer{name: worker, process: process, started: "Booting worker", stopped: "Worker exiting", submit: func(key string) {
		h.cluster.Eventually("gunicorn accepts a request", func(ctx context.Context) bool {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				return false
			}
			defer conn.Close()
			_, err = fmt.Fprintf(conn, "GET /%s HTTP/1.0\r\n\r\n", key)
			return err == nil
		})
	}}
}

// celery starts a forking Celery worker with the README's example of a scheduled job.
func (h pythonHost) celery() pythonServer {
	h.write("tasks.py", []byte(pythonExamples(h.t, "Run a scheduled job once")[0]))
	h.write("worker.py", []byte("from celery.__main__ import main\nmain()\n")) // a reload cannot repeat "python -m"
	require.NoError(h.t, os.Mkdir(filepath.Join(h.dir, "queue"), 0o700))
	require.NoError(h.t, os.Mkdir(filepath.Join(h.dir, "outbox"), 0o700))
	process := h.start("celery", "worker.py", "-A", "hosted_celery", "worker", "--pool", "prefork", "--concurrency", "2",
		"--loglevel", "info", "--without-heartbeat", "--without-gossip", "--without-mingle")
	return pythonServer{name: "celery", process: process, started: " ready.", stopped: "Restarting", submit: func(key string) {
		outputIn(h.t, h.dir, h.command("hosted_celery.py", key))
	}}
}

func (h pythonHost) write(name string, data []byte) {
	require.NoError(h.t, os.WriteFile(filepath.Join(h.dir, name), data, 0o600))
}

func (h pythonHost) log(name string) string {
	text, err := os.ReadFile(filepath.Join(h.dir, name+".log"))
	require.NoError(h.t, err)
	return string(text)
}

// hasReloaded reports whether the server's log shows that it has stopped a worker, and started a second one.
func (h pythonHost) hasReloaded(s pythonServer) bool {
	log := h.log(s.name)
	return strings.Count(log, s.started) > 1 && strings.Contains(log, s.stopped)
}

// await waits until a job has created the named file.
func (h pythonHost) await(name string) {
	h.cluster.Eventually(name+" exists", func(context.Context) bool {
		_, err := os.Stat(filepath.Join(h.dir, name))
		return err == nil
	})
}
