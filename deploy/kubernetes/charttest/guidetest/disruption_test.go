package guidetest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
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

// poll repeatedly requests the URLs that format gives for the numbers 0 to urls-1. The returned function stops that,
// waits for one more success from each URL, and returns the responses by number.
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

// testDisruptions restarts all nodes five times, and replaces a lost volume. The holders must never be fenced.
//
// t.sh runs a script, and t.await repeats one until it prints a text. t.follow(heading, keyword) runs a code block of
// the Kubernetes guide, and t.inline checks that the guide mentions a text.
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

// restartNodes performs a rolling restart, and checks that each node is a ready voter within 5 s of its start. It
// probes the nodes itself, because the kubelet does so only every few seconds.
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
