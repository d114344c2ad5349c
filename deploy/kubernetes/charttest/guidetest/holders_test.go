package guidetest

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// While a scenario changes the cluster, a Go and a Python client each hold a lease. After every renewal, each reports
// its [tenure], from which the scenario can tell whether the holder was fenced meanwhile, or has got a new epoch. The
// holders notice a renewal by the lease's remaining time going up.

const ttl = 15 * time.Second

// pythonHolder prints its tenure after every renewal.
const pythonHolder = `
import itertools, sys, leasenode
calls = itertools.count(1)

def work(lease):
    call, remaining = next(calls), 0
    while not lease.wait(0.1):
        before, remaining = remaining, lease.remaining
        if remaining > before:
            print(call, lease.epoch, flush=True)

leasenode.Holder(ttl=float(sys.argv[1])).run("orders/python", work, reacquire=True)
`

// tenure is an uninterrupted period of holding a key.
type tenure struct {
	call  int // counts the calls of the work function, which is called again after each fence
	epoch uint64
}

// observer follows the renewals of one holder.
type observer struct {
	checked tenure                 // as of the previous call of [holders.expect]
	latest  atomic.Pointer[tenure] // as of the latest renewal
}

// holders are a Go and a Python holder, which are never reconfigured or restarted.
type holders struct {
	t         terminal
	observers map[string]*observer // by language
	running   sync.WaitGroup
	cancel    context.CancelFunc
}

// credentials are paths of files. They are empty without TLS.
type credentials struct{ ca, token string }

// serviceAccount returns the cluster's CA, and the token of a Kubernetes service account.
func (t terminal) serviceAccount() credentials {
	t.saveSecret("server")
	return credentials{ca: t.path("server/ca.crt"), token: t.path("token")}
}

// startHolders starts both holders, and returns when they have their keys.
func startHolders(t terminal, login credentials) *holders {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	h := &holders{t: t, observers: map[string]*observer{"Go": {}, "Python": {}}, cancel: cancel}
	t.Cleanup(h.stop)
	h.startGo(ctx, login)
	h.startPython(ctx, login)
	h.expect("a grant", func(_, now tenure) bool { return now.call == 1 })
	return h
}

func (h *holders) stop() {
	h.cancel()
	h.running.Wait()
}

func (h *holders) startGo(ctx context.Context, login credentials) {
	store, err := client.Dial([]string{h.t.endpoint()},
		client.WithTLS(client.TLSFiles{CA: login.ca}), client.WithTokenFile(login.token))
	h.t.check(err)
	owner, err := holder.New(store, holder.Config{Owner: holder.DefaultOwner(), TTL: ttl})
	h.t.check(err)
	calls := 0
	work := func(ctx context.Context, l *holder.Lease) error {
		calls++
		for remaining := time.Duration(0); ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			before := remaining
			remaining = l.Remaining()
			if remaining > before {
				h.observers["Go"].latest.Store(&tenure{call: calls, epoch: l.Epoch()})
			}
		}
		return ctx.Err()
	}
	h.running.Go(func() {
		defer store.Close()
		defer owner.Close()
		if err := owner.Run(ctx, "orders/go", work, holder.WithReacquire()); ctx.Err() == nil {
			h.t.Errorf("the Go holder stopped: %v", err)
		}
	})
}

func (h *holders) startPython(ctx context.Context, login credentials) {
	python, err := exec.Command(repository + "/clients/python/tests/find-python").CombinedOutput()
	if err != nil {
		h.t.Fatalf("%v: %s", err, python)
	}
	cmd := exec.CommandContext(ctx, strings.TrimSpace(string(python)), "-Bc", pythonHolder, fmt.Sprint(ttl.Seconds()))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+repository+"/clients/python/src", "LEASENODE_ENDPOINTS="+h.t.endpoint())
	for name, path := range map[string]string{"LEASENODE_TLS_CA": login.ca, "LEASENODE_TOKEN_FILE": login.token} {
		if path != "" { // an empty variable is an error
			cmd.Env = append(cmd.Env, name+"="+path)
		}
	}
	cmd.Stderr = h.t.Output()
	out, err := cmd.StdoutPipe()
	h.t.check(err)
	h.t.check(cmd.Start())
	h.running.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var now tenure
			if _, err := fmt.Sscan(lines.Text(), &now.call, &now.epoch); err == nil {
				h.observers["Python"].latest.Store(&now)
			}
		}
		if err := cmd.Wait(); ctx.Err() == nil {
			h.t.Errorf("the Python holder stopped: %v", err)
		}
	})
}

// expect waits for each holder's next renewal. It fails unless ok accepts the change of the holder's tenure since the
// previous expect. want describes that condition.
func (h *holders) expect(want string, ok func(before, now tenure) bool) {
	h.t.Helper()
	for _, o := range h.observers {
		o.latest.Store(nil)
	}
	for language, o := range h.observers {
		polltest.Until(timeout, func() bool { return o.latest.Load() != nil || h.t.Failed() })
		now := o.latest.Load()
		if now == nil || !ok(o.checked, *now) {
			h.t.Fatalf("the %s holder went from %+v to %+v, want %s", language, o.checked, now, want)
		}
		o.checked = *now
	}
}

func (h *holders) expectUndisturbed() {
	h.t.Helper()
	h.expect("no fence", func(before, now tenure) bool { return now == before })
}

func (h *holders) expectHigherEpochs() {
	h.t.Helper()
	h.expect("a higher epoch", func(before, now tenure) bool { return now.epoch > before.epoch })
}
