// Command example is a minimal workload for the chaos harness. It holds a lease, writes to a fenced
// file, and reports both with package reporter. See docs/reference/write-a-client.md.
//
//	go build -o /tmp/example ./jepsen-like/example
//	go run ./jepsen-like --workload-command /tmp/example
//
// The --overrun flag injects a bug that the harness must catch: the workload considers the lease
// valid after it has ended, like an application that checks its lease only once.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// ttl is short so that brief faults cause failovers too. See [holder.Config] for production values.
const ttl = time.Second

func main() {
	overrun := flag.Duration("overrun", 0, "inject a bug: consider the lease valid this long after it has ended")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *overrun)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "example:", err)
		os.Exit(1)
	}
}

// run repeatedly acquires and releases $LEASENODE_KEY until ctx is done.
func run(ctx context.Context, overrun time.Duration) error {
	c, err := client.Dial(strings.Split(os.Getenv("LEASENODE_ENDPOINTS"), ","))
	if err != nil {
		return err
	}
	defer c.Close()
	h, err := holder.New(c, holder.Config{Owner: os.Getenv("LEASENODE_HOLDER"), TTL: ttl})
	if err != nil {
		return err
	}
	defer h.Close()

	w := worker{
		report:   reporter.New(os.Stdout),
		resource: reporter.NewFileResource(os.Getenv("LEASENODE_RESOURCE")),
		overrun:  overrun,
	}
	for ctx.Err() == nil {
		l, err := h.Await(ctx, os.Getenv("LEASENODE_KEY"))
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := w.work(ctx, l); err != nil {
			return err
		}
		w.release(l)
	}
	return w.report.Err()
}

// worker does the work that the lease protects.
type worker struct {
	report   *reporter.Reporter
	resource *reporter.FileResource
	overrun  time.Duration
}

// work writes for two seconds, or until the lease is lost.
func (w worker) work(ctx context.Context, l *holder.Lease) error {
	grant := reporter.Grant{Key: l.Key(), Epoch: l.Epoch()}
	end := time.Now().Add(2 * time.Second)
	for time.Now().Before(end) && ctx.Err() == nil {
		before := reporter.Now()
		remaining := l.Remaining()
		if remaining == 0 {
			w.report.Fenced(grant, before+w.overrun)
			return nil
		}
		// Report until when the lease is valid. The process may have been paused since it called Remaining, so
		// adding remaining to the current time could claim too much. Add it to the time before that call.
		w.report.Held(grant, reporter.Span{From: reporter.Now(), Until: before + remaining + w.overrun})
		written, err := w.resource.Write(reporter.Write{Holder: l.Owner(), Key: grant.Key, Token: grant.Epoch})
		switch {
		case err == nil:
			w.report.Wrote(written)
		case !errors.Is(err, reporter.ErrBusy): // ErrBusy only means that the file was locked
			return fmt.Errorf("write to %s: %w", filepath.Base(os.Getenv("LEASENODE_RESOURCE")), err)
		}
		time.Sleep(30 * time.Millisecond)
	}
	return nil
}

// release reports the release first, because another holder can acquire the key immediately after
// it.
func (w worker) release(l *holder.Lease) {
	w.report.Released(reporter.Grant{Key: l.Key(), Epoch: l.Epoch()}, reporter.Now()+w.overrun)
	ctx, cancel := context.WithTimeout(context.Background(), ttl)
	defer cancel()
	_ = l.Release(ctx) // on failure, the holder retries
}
