package guidetest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	listMessages = "curl -fsS 'ntfy.ntfy.svc/news/json?poll=1'" // prints a line of JSON for each

	// "kubectl delete --force" alone would still send SIGTERM. The proxy is process 1, so its container dies with it.
	killLeader = `ntfy=$(pgrep --exact ntfy); pod=$(tr '\0' '\n' </proc/$ntfy/environ | sed -n s/^HOSTNAME=//p)
		kill -KILL $(pgrep --oldest --ns $ntfy --nslist pid); kubectl delete pod/$pod --force --grace-period=0`
)

// testLeader deploys ntfy with the manifest in leader.md, and disrupts its pods while four clients publish
// messages. Only one pod may run ntfy at a time, no acknowledged message may be lost, and a rolling update may fail no
// request.
func testLeader(cluster terminal) {
	t := deployNtfy(cluster)
	// Go would retry a request that fails on a reused connection, and so hide the failure.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	var acknowledged []string
	for _, d := range []disruption{
		{name: "roll", script: "kubectl rollout restart deployment/ntfy", planned: true},
		{name: "lost pod", script: killLeader},
	} {
		stopWatching := t.watchNtfy()
		stopLoad := t.poll(client, "http://ntfy.ntfy.svc/news/publish?message=%d", 4)
		// Let this leader store 100 messages first.
		t.await("message", fmt.Sprintf("%s | tail -n +%d", listMessages, len(acknowledged)+100))
		t.sh(d.script + "; kubectl rollout status deployment/ntfy")
		t.await("[true true true ]", "kubectl get pods -o jsonpath='[{range .items[*]}{..ready} {end}]'")
		ids := t.acknowledgedIDs(d, slices.Concat(stopLoad()...))
		acknowledged = append(acknowledged, ids...)

		leaders := stopWatching()
		if len(leaders) < 2 {
			t.Errorf("%s: ntfy ran in %v, so no handover was tested", d.name, leaders)
		}
		stored := t.sh(listMessages)
		lost := slices.DeleteFunc(slices.Clone(acknowledged), func(id string) bool {
			return strings.Contains(stored, `"id":"`+id+`"`)
		})
		t.Logf("%s: ntfy ran in %v, and lost %d of %d messages", d.name, leaders, len(lost), len(acknowledged))
		if len(lost) > 0 || len(ids) == 0 {
			t.Errorf("%s: %d messages acknowledged, lost: %v", d.name, len(ids), lost)
		}
	}
	t.sh("kubectl delete deployment/ntfy --cascade=foreground")
	cluster.follow("Uninstall", "helm uninstall")
}

// deployNtfy installs a cluster and the service, and returns a terminal in the service's namespace. As the page says,
// it uses the Kubernetes guide's policy and commands with other names.
func deployNtfy(cluster terminal) terminal {
	rename := strings.NewReplacer(
		"deploy/kubernetes/manifests/tenants.yaml", "ntfy.yaml", "orders", "ntfy", "tenants", "ntfy").Replace
	cluster.write("my-values.yaml", rename(cluster.block("Authentication and permissions", "policy:")))
	cluster.sh(install + "--values my-values.yaml --set replicas=1")

	t := cluster.in("ntfy")
	t.guide = parseGuide(t.read("docs/guides/leader.md"))
	manifest := t.block("Run one leader on Kubernetes", "kind: Deployment")
	cluster.write("ntfy.yaml", strings.ReplaceAll(manifest, "leasenode.default.svc:7201", cluster.endpoint()))
	cluster.sh(cluster.startS3() + rename(cluster.block("Deploy a service", "tenants-store")))
	// The load exceeds ntfy's rate limit.
	t.sh(`kubectl patch secret ntfy-store -p 'stringData: {NTFY_VISITOR_REQUEST_LIMIT_EXEMPT_HOSTS: 0.0.0.0/0}'`)
	cluster.sh(rename(cluster.block("Deploy a service", "tenants.yaml")))
	t.await(`"healthy":true`, "curl -fsS ntfy.ntfy.svc/v1/health")
	return t
}

// acknowledgedIDs returns the IDs of the published messages. In a planned disruption, every request must succeed.
func (t terminal) acknowledgedIDs(d disruption, responses []response) (ids []string) {
	for _, r := range responses {
		if r.status != http.StatusOK {
			if d.planned {
				t.Errorf("%s: %+v", d.name, r)
			}
			continue
		}
		var message struct{ ID string }
		t.check(json.Unmarshal([]byte(r.body), &message))
		ids = append(ids, message.ID)
	}
	t.Logf("%s: %d writes acknowledged, %d failed", d.name, len(ids), len(responses)-len(ids))
	return ids
}

// watchNtfy fails the test if it sees two ntfy processes at the same time. The returned function stops it, and returns
// the pods in which it saw one, in order.
func (t terminal) watchNtfy() func() []string {
	var (
		running sync.WaitGroup
		leaders []string
	)
	ctx, stop := context.WithCancel(t.Context())
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			pods := ntfyPods()
			if len(pods) > 1 {
				t.Errorf("ntfy runs in %v at the same time", pods)
				return
			}
			leaders = slices.Compact(append(leaders, pods...))
		}
	})
	t.Cleanup(running.Wait)
	return func() []string {
		stop()
		running.Wait()
		return leaders
	}
}

// ntfyPods returns the pod of each ntfy process on the host.
func ntfyPods() (pods []string) {
	hostname := regexp.MustCompile(`\bHOSTNAME=([\w-]+)`)
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range processes {
		// A process that has exited has no name, or no environment.
		if name, _ := os.ReadFile(dir + "/comm"); string(name) != "ntfy\n" {
			continue
		}
		environment, _ := os.ReadFile(dir + "/environ")
		if match := hostname.FindSubmatch(environment); match != nil {
			pods = append(pods, string(match[1]))
		}
	}
	return pods
}
