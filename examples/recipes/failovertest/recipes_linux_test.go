package failovertest

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// celeryApp prints each task that it sends. "tick" is the action, and the test's clock. The fault begins
// about 5 s after "slow" is sent, and "between" is due while a paused leader's lease runs out.
const celeryApp = `
import os, time
from celery import Celery, signals

app = Celery(broker="memory://")
app.conf.beat_schedule = {name: {"task": name, "schedule": s} for name, s in {"tick": 1, "slow": 30, "between": 39}.items()}

@signals.after_task_publish.connect
def report(sender, **_):
    os.write(1, f"host {os.environ['HOST']} sent {sender} at {time.time()}\n".encode())
`

func celery(n *network) recipe {
	blocks := n.section("guides/lock.md", "Run Celery's scheduler")
	n.write("takeover.py", n.replace(blocks[1], "/shared/beat", n.TempDir()))
	n.write("tasks.py", celeryApp)
	command := n.replace(blocks[0], "-- celery", "-- /usr/bin/python3 -m celery") // Debian's python3-celery has no command

	// sent returns the times at which the matching hosts sent the matching tasks.
	sent := func(hosts, tasks string) []float64 {
		var times []float64
		for _, text := range n.find(`host ` + hosts + ` sent ` + tasks + ` at (\S+)\n`) {
			seconds, err := strconv.ParseFloat(text, 64)
			must(n.T, err)
			times = append(times, seconds)
		}
		return times
	}
	const anyName = `\w+`
	return recipe{
		leader: command, standby: command,
		action: `host (\d+) sent`,
		ready: func() bool {
			slow := sent(anyName, "slow")
			return len(slow) > 0 && slices.Max(sent(anyName, "tick")) > slow[0]+5 && hasWaiter("beat")
		},
		finish: func() {
			n.await("the second host sends slow", func() bool { return len(sent(string(second), "slow")) > 0 })
			n.await("a host sends between", func() bool { return len(sent(anyName, "between")) > 0 })
			start, takeover := sent(anyName, "tick")[0]-1, sent(string(second), anyName)[0]
			// A period that restarted at the takeover would be at least 5 s late.
			const tolerance = 4
			for task, period := range map[string]float64{"slow": 30, "between": 39} {
				due := start + period
				for _, at := range sent(anyName, task) {
					if at < due-tolerance || at > max(due, takeover)+tolerance {
						n.Errorf("%s was due at %.1f s, and sent at %.1f s", task, due-start, at-start)
					}
					due = at + period
				}
			}
		},
	}
}

// celeryTakeover resumes a former leader just after its successor has read the schedule.
const celeryTakeover = `
import json, os, runpy
from unittest import mock
from tasks import app

def start(epoch):
    os.environ["LEASENODE_EPOCH"] = epoch
    return runpy.run_path("takeover.py")["Scheduler"](app)

def resume(text, loads=json.loads):
    try:
        former.apply_async(former.schedule["slow"])
    except SystemExit:
        print("stopped")
    return loads(text)

former = start("9")
with mock.patch("json.loads", resume):
    start("10")
`

func TestCeleryRecipeFencesItsRead(t *testing.T) {
	n := &network{T: t, dir: t.TempDir()}
	celery(n)
	n.write("test.py", celeryTakeover)
	if out := n.sh("HOST=1 /usr/bin/python3 test.py"); out != "stopped\n" {
		t.Errorf("the former leader printed %q, want it to be stopped", out)
	}
}

func address(n *network) recipe {
	const floatingIP = "192.0.2.9"
	blocks := n.section("guides/lock.md", "Hold a floating IP address")
	n.write("hold-address", blocks[1])
	n.sh("ip ntable change name arp_cache dev lan base_reachable 3600000") // so that only an announcement updates the cache
	monitor := exec.Command("ip", "-oneline", "monitor", "address", "all-nsid")
	monitor.Stdout = n.journal
	must(n.T, monitor.Start())

	// reaches reports whether the neighbor's packets go to the host, and it responds.
	reaches := func(h host) bool {
		_, err := net.DialTimeout("tcp", floatingIP+":9", time.Second)
		return errors.Is(err, syscall.ECONNREFUSED) && strings.Contains(n.sh("ip neighbor show %s", floatingIP), ":"+string(h)+" ")
	}
	firstHasAddress := func() bool { return strings.Contains(n.sh("ip -n %s address", first), floatingIP) }
	return recipe{
		leader: blocks[0], standby: blocks[0],
		action: `\[nsid (\d+)\]\d+: \S+ +inet ` + floatingIP,
		ready:  func() bool { return reaches(first) && hasWaiter("address") },
		tookOver: func() {
			if firstHasAddress() {
				n.Error("both hosts have the address")
			}
			polltest.Eventually(n, 5*time.Second, "the neighbor follows", func() bool { return reaches(second) })
		},
		finish: func() {
			polltest.Eventually(n, 5*time.Second, "only the second host has the address", func() bool {
				return !firstHasAddress() && reaches(second)
			})
		},
	}
}

func controller(n *network) recipe {
	listener, err := net.Listen("tcp", neighborIP+":6443")
	must(n.T, err)
	api := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(kubernetesAPI)}}
	api.Start()
	n.Cleanup(func() {
		n.signalAll(first, syscall.SIGKILL)
		n.signalAll(second, syscall.SIGKILL)
		api.Close()
	})
	n.write("kubeconfig", fmt.Sprintf(`{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
		"clusters": [{"name": "c", "cluster": {"server": %q}}]}`, api.URL))

	const command = "controller -endpoints $LEASENODE_ENDPOINTS -probes :8081 -metrics :8080"
	return recipe{
		leader: command, standby: command,
		action: `reconciling default/192\.0\.2\.(\d+)`,
		ready: func() bool {
			serves := get("http://"+second.ip()+":8081/readyz") != "" && get("http://"+second.ip()+":8080/metrics") != ""
			return serves && hasWaiter("controllers/configmaps")
		},
		// The reconciler checks the lease, so its silence does not show that the lock has exited.
		tookOver: func() {
			if get("http://"+first.ip()+":8081/readyz") != "" {
				n.Error("the former leader's manager is still running")
			}
		},
	}
}

// kubernetesAPI serves discovery, and a watch of one ConfigMap that keeps changing. Its name is the
// client's IP address.
func kubernetesAPI(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/api":
		fmt.Fprint(w, `{"versions":["v1"]}`)
	case "/apis":
		fmt.Fprint(w, `{}`)
	case "/api/v1":
		fmt.Fprint(w, `{"groupVersion":"v1","resources":[{"name":"configmaps","kind":"ConfigMap","namespaced":true}]}`)
	case "/api/v1/configmaps":
		const event = `{"type":%q,"object":{"apiVersion":"v1","kind":"ConfigMap","metadata":{"resourceVersion":"%d",%s}}}`
		ip, _, _ := strings.Cut(r.RemoteAddr, ":")
		name := fmt.Sprintf(`"namespace":"default","name":%q`, ip)
		fmt.Fprintf(w, event, "ADDED", 1, name)
		fmt.Fprintf(w, event, "BOOKMARK", 1, `"annotations":{"k8s.io/initial-events-end":"true"}`)
		for version := 2; r.Context().Err() == nil; version++ {
			fmt.Fprintf(w, event, "MODIFIED", version, name)
			w.(http.Flusher).Flush()
			time.Sleep(200 * time.Millisecond)
		}
	default:
		http.NotFound(w, r)
	}
}

// once returns the command and the script of the HTTP recipe, with a hold of 30 s.
func once(n *network, ttlSeconds int) (command, script string) {
	blocks := n.section("reference/http-api.md", "Run a scheduled job once")
	return strings.TrimSpace(n.replace(blocks[0], " 60 600 ", fmt.Sprintf(" 30 %d ", ttlSeconds))), blocks[1]
}

// httpLock runs a job that never finishes, and the second host's scheduler starts it every second.
func httpLock(n *network) recipe {
	command, script := once(n, 40)
	n.write("once", script)
	n.write("report", "#!/bin/sh\nwhile echo \"host $HOST works\"; do sleep 1; done")
	return recipe{
		leader: command, standby: "while true; do " + command + "; sleep 1; done",
		action: `host (\d+) works`,
		ready:  func() bool { return strings.Contains(n.output(), "error: 409") },
	}
}

func TestHTTPLockRunsAJobOnceDespiteLateRetries(t *testing.T) {
	t.Parallel()
	bin := install(t)
	const check = "elapsed < hold / 2"
	for name, c := range map[string]struct {
		check string
		runs  int
	}{"recipe": {check, 1}, "control": {"1", 2}} {
		t.Run(name, func(t *testing.T) {
			isolate(t, bin, func(n *network) {
				command, script := once(n, 600)
				n.write("once", n.replace(script, check, c.check))
				n.write("report", "#!/bin/sh\necho \"host $HOST works\"")

				heal := n.partition(second)
				retrying := n.start(second, clusterIP, command)
				n.await("an attempt times out", func() bool { return strings.Contains(n.output(), "timed out") })
				n.signalAll(second, syscall.SIGSTOP) // so that it has retries left when the hold ends
				must(n.T, n.start(first, clusterIP, command).Wait())
				if err := n.start(first, clusterIP, command).Wait(); err == nil {
					n.Error("the job ran again during the hold")
				}
				record := func() string { return get("http://" + clusterIP + ":7201/v1/lease?key=jobs/report") }
				n.await("the hold ends", func() bool { return strings.Contains(record(), `"remaining_ms":0`) })
				heal()
				n.signalAll(second, syscall.SIGCONT)
				_ = retrying.Wait() // it fails if it skips the job

				if !strings.Contains(record(), `"epoch":"2"`) {
					n.Fatal("no retry was granted")
				}
				if runs := n.find(`host (\d+) works`); len(runs) != c.runs {
					n.Errorf("the job ran on the hosts %v, want %d runs", runs, c.runs)
				}
			})
		})
	}
}
