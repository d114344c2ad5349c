package guidetest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// response has status 0 if the request failed.
type response struct {
	status   int
	body     string
	received time.Time
}

// poll requests each URL repeatedly. The function that it returns waits for one more success from
// each, and returns the responses by URL.
func (t terminal) poll(client *http.Client, format string, urls int) func() [][]response {
	var running sync.WaitGroup
	responses := make([][]response, urls)
	ctx, stop := context.WithCancel(t.Context())
	for i := range urls {
		request := func() bool {
			time.Sleep(50 * time.Millisecond) // limits the rate
			status, body := get(client, fmt.Sprintf(format, i))
			responses[i] = append(responses[i], response{status, body, time.Now()})
			return status == http.StatusOK
		}
		running.Go(func() {
			for ctx.Err() == nil {
				request()
			}
			if !polltest.Until(time.Minute, request) {
				t.Errorf("%s does not recover", fmt.Sprintf(format, i))
			}
		})
	}
	t.Cleanup(running.Wait)
	return func() [][]response {
		stop()
		running.Wait()
		return responses
	}
}

func get(client *http.Client, url string) (int, string) {
	r, err := client.Get(url)
	if err != nil {
		return 0, err.Error()
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return 0, err.Error()
	}
	return r.StatusCode, string(body)
}

func testDisruptions(t terminal) {
	t.sh(install + "--values my-values.yaml")
	h := startHolders(t, t.serviceAccount())
	for range 5 {
		t.restartNodes()
		h.expectUndisturbed()
	}

	// The disruption budget allows the next eviction as soon as the new pod is ready.
	t.follow("Replace a lost volume", "pvc/data-leasenode-0")
	t.sh("kubectl wait pod/leasenode-0 --for=create; kubectl wait pod/leasenode-0 --for=condition=Ready --timeout=5m")
	t.sh("kubectl delete pod/leasenode-1")
	t.await(t.inline("leasenode-0 is a voter"), "kubectl logs leasenode-0 -c join")
	t.expectVoters(3)
	h.expectUndisturbed()
	t.run("tenants", testTenants)
	h.stop()
	t.follow("Uninstall", "helm uninstall")
}

// restartNodes probes the nodes itself, because the kubelet does so only every few seconds.
func (t terminal) restartNodes() {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	probes := t.poll(&http.Client{Transport: transport, Timeout: 500 * time.Millisecond}, "https://leasenode-%d.default.svc:7301/readyz?voter", 3)
	t.sh("kubectl rollout restart statefulset/leasenode; " + rollout)
	for i, responses := range probes() {
		const startedAt = `kubectl get pod leasenode-%d -o jsonpath='{.status.containerStatuses[?(@.name=="leasenode")]..running.startedAt}'`
		started, err := time.Parse(time.RFC3339, t.sh(fmt.Sprintf(startedAt, i))) // rounded down to a second
		t.check(err)
		for _, r := range responses {
			if took := r.received.Sub(started); took > 0 && r.status == http.StatusOK {
				t.Logf("leasenode-%d rejoined after %v", i, took)
				if took > 5*time.Second {
					t.Error("want at most 5s")
				}
				break
			}
		}
	}
}

func testTenants(t terminal) {
	t.follow("Deploy a service", "tenants.yaml")
	const kubectl = "kubectl -n orders "
	crash := func(pod int, process string) string {
		return fmt.Sprintf(`pod=$(kubectl -n orders get pods -o jsonpath={.items[%d].metadata.name})
			for pid in $(pgrep --exact %s); do if grep -qsz "^HOSTNAME=$pod" /proc/$pid/environ; then kill -KILL $pid; break; fi; done
			kubectl -n orders wait pod/$pod --for=jsonpath={..restartCount}=1 --timeout=2m`, pod, process)
	}
	t.await("epoch", "curl -fsS tenants.orders.svc/tenants/0/")
	// Go would retry a failed request on a reused connection.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	type grant struct{ tenant, epoch int }
	owners, latest := map[grant]string{}, map[int]int{}
	for _, change := range []struct {
		name, script string
		replicas     int
		planned      bool
	}{
		{"roll", kubectl + "rollout restart deployment/tenants", 3, true},
		{"grow", kubectl + "scale deployment/tenants --replicas=5", 5, true},
		{"shrink", kubectl + "scale deployment/tenants --replicas=2", 2, true},
		{"application crash", crash(0, "demo"), 2, false},
		{"proxy crash", crash(1, "leasenode"), 2, false},
	} {
		load := t.poll(client, "http://tenants.orders.svc/tenants/%d/", 20)
		t.sh(change.script + "; " + kubectl + "rollout status deployment/tenants")
		t.await("["+strings.Repeat("true ", change.replicas)+"]", kubectl+"get pods -o jsonpath='[{range .items[*]}{..ready} {end}]'")
		t.await(fmt.Sprint(change.replicas, " owners"), "echo $(curl -fs 'tenants.orders.svc/tenants/[0-19]/' | cut -d ' ' -f 1 | sort -u | wc -l) owners")
		served, failed, before := 0, 0, len(owners)
		for tenant, responses := range load() {
			for _, r := range responses {
				owner, g := "", grant{tenant: tenant}
				if _, err := fmt.Sscanf(r.body, "%s epoch %d", &owner, &g.epoch); err != nil {
					if failed++; change.planned {
						t.Errorf("%s: tenant %d: %+v", change.name, tenant, r)
					}
					continue
				}
				if g.epoch < latest[tenant] || owners[g] != "" && owners[g] != owner {
					t.Errorf("%s: %s served %+v, whose owner is %q, after epoch %d", change.name, owner, g, owners[g], latest[tenant])
				}
				owners[g], latest[tenant] = owner, g.epoch
				served++
			}
		}
		t.Logf("%s: %d requests served, %d failed, %d new epochs", change.name, served, failed, len(owners)-before)
	}
	t.sh(kubectl + "delete deployment/tenants")
}
