package guidetest

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/test/seaweed"
)

// disruption is a change to the service's pods.
type disruption struct {
	name, script string
	replicas     int  // afterwards
	planned      bool // no request may fail
}

// testTenants deploys the guide's example service, and disrupts its pods while 20 tenants are written to. No
// acknowledged write may be lost, and a planned disruption may fail no request.
//
// t.sh runs a script, and t.await(want, script) repeats one until it prints want. t.block returns the code block of
// the guide that has a heading and a keyword, and t.follow runs it.
func testTenants(t terminal) {
	t.sh(t.startS3() + t.block("Deploy a service", "tenants-store"))
	t.follow("Deploy a service", "tenants.yaml")
	const kubectl = "kubectl -n orders "
	// crash returns a script that kills the named process of one pod from the host, and waits for the restart.
	crash := func(pod int, process string) string {
		return fmt.Sprintf(`pod=$(kubectl -n orders get pods -o jsonpath={.items[%d].metadata.name})
			for pid in $(pgrep --exact %s); do if grep -qsz "^HOSTNAME=$pod" /proc/$pid/environ; then kill -KILL $pid; break; fi; done
			kubectl -n orders wait pod/$pod --for=jsonpath={..restartCount}=1 --timeout=2m`, pod, process)
	}
	t.await("tenants-", "curl -fsS tenants.orders.svc/tenants/0/owner")
	// Go would retry a request that fails on a reused connection, and so hide the failure.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	tenants := make([]tenant, 20)
	for _, d := range []disruption{
		{name: "roll", script: kubectl + "rollout restart deployment/tenants", replicas: 3, planned: true},
		{name: "grow", script: kubectl + "scale deployment/tenants --replicas=5", replicas: 5, planned: true},
		{name: "shrink", script: kubectl + "scale deployment/tenants --replicas=2", replicas: 2, planned: true},
		{name: "application crash", script: crash(0, "demo"), replicas: 2},
		{name: "proxy crash", script: crash(1, "leasenode"), replicas: 2},
	} {
		stopLoad := t.poll(client, "http://tenants.orders.svc/tenants/%d/", len(tenants))
		t.sh(d.script + "; " + kubectl + "rollout status deployment/tenants")
		// Wait until exactly the expected number of pods are ready, and each of them owns a tenant.
		t.await("["+strings.Repeat("true ", d.replicas)+"]", kubectl+"get pods -o jsonpath='[{range .items[*]}{..ready} {end}]'")
		t.await(fmt.Sprint(d.replicas, " owners"), "echo $(curl -fs 'tenants.orders.svc/tenants/[0-19]/owner' | sort -u | wc -l) owners")
		t.checkResponses(d, tenants, stopLoad())
	}
	t.sh(kubectl + "delete deployment/tenants")
}

// startS3 runs an S3 server, and returns a script that sets the guide's variables for it.
func (t terminal) startS3() string {
	server, err := seaweed.Start(t.Context(), t.TempDir())
	t.check(err)
	t.Cleanup(server.Stop)

	// The server listens on loopback, which pods cannot reach.
	target, err := url.Parse(server.URL)
	t.check(err)
	listener, err := net.Listen("tcp", os.Getenv("HOST_IP")+":0")
	t.check(err)
	relay := &httptest.Server{Listener: listener, Config: &http.Server{Handler: httputil.NewSingleHostReverseProxy(target)}}
	relay.Start()
	t.Cleanup(relay.Close)

	return fmt.Sprintf("export BUCKET=%s %s\n", server.Bucket, strings.Join(server.Env(relay.URL), " "))
}

// tenant is a response of the demo. Each tenant has a single client, which sends one write at a time.
type tenant struct {
	owner        string
	epoch, count int
}

// checkResponses compares each successful response with the tenant's previous one, and updates tenants.
func (t terminal) checkResponses(d disruption, tenants []tenant, responses [][]response) {
	acknowledged := 0
	failed := 0
	moves := 0
	for i := range tenants {
		for _, r := range responses[i] {
			if r.status != http.StatusOK {
				failed++
				if d.planned {
					t.Errorf("%s: tenant %d: %+v", d.name, i, r)
				}
				continue
			}
			before, now := tenants[i], tenant{}
			_, err := fmt.Sscanf(r.body, "%s epoch %d request %d", &now.owner, &now.epoch, &now.count)
			t.check(err)
			if violation := now.violationAfter(before); violation != "" {
				t.Errorf("%s: tenant %d went from %+v to %+v: %s", d.name, i, before, now, violation)
			}
			if before.count > 0 && now.epoch > before.epoch {
				moves++
			}
			tenants[i] = now
			acknowledged++
		}
	}
	t.Logf("%s: %d writes acknowledged, %d failed, %d moves", d.name, acknowledged, failed, moves)
	if moves == 0 {
		t.Errorf("%s: no tenant with data moved, so no handover was tested", d.name)
	}
}

// violationAfter returns "" if t may follow before. The count may skip, because a request that
// failed may have been counted.
func (t tenant) violationAfter(before tenant) string {
	switch {
	case t.epoch < before.epoch:
		return "the epoch decreased"
	case t.epoch == before.epoch && t.owner != before.owner:
		return "the epoch has two owners"
	case t.count <= before.count:
		return "an acknowledged write was lost"
	}
	return ""
}
