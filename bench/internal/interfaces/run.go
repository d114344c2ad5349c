package interfaces

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

type operation string

const (
	acquire operation = "acquire"
	renew   operation = "renew"
	list    operation = "list"
	history operation = "history"
	watch   operation = "watch"
)

// operations returns them in the order in which they run.
func operations() []operation { return []operation{acquire, renew, list, history, watch} }

func (op operation) writes() bool { return op == acquire || op == renew }

// Every lease has this owner, and outlasts the run.
const (
	owner = "bench"
	ttl   = time.Hour
)

// job is the keys of one measurement. acquire creates them, and renew extends those of the last acquire. For the
// other operations, they are all the keys with the prefix.
type job struct {
	prefix string
	keys   int
}

func (j job) key(i int) string { return fmt.Sprint(j.prefix, i) }

// call does a job, and returns how many keys it has written or read.
type call func(context.Context, job) (int, error)

// driver runs operations through one interface. It is not safe for concurrent use.
type driver struct {
	name  string
	calls map[operation]call // without the operations that the interface lacks
	// cpu returns the CPU time that the client's side has used so far.
	cpu   func() (time.Duration, error)
	close func() error
}

// cell identifies the samples of one figure.
type cell struct {
	op     operation
	driver string
	size   int // 1 or scale
}

type sample struct{ elapsed, cpu time.Duration }

// benchmark is a run in progress.
type benchmark struct {
	suite.Options
	plan    plan
	drivers []*driver
	filler  *client.Leasenode // creates the keys that are read
	filled  int
	samples map[cell][]sample
}

func (p plan) keys(op operation, size int) int {
	if op.writes() {
		return p.writes * size
	}
	return p.reads * size
}

// run measures both sizes. The cluster grows in between, so that the usual size does not pay for the large one.
func (b *benchmark) run(ctx context.Context) error {
	for _, size := range []int{1, scale} {
		keys := b.plan.keys(list, size)
		fmt.Fprintln(b.Progress, "fill the cluster to", keys, "keys")
		if _, err := b.filler.Fill(ctx, keys-b.filled); err != nil {
			return err
		}
		b.filled = keys

		if size == 1 { // opens the connections, and compiles the JavaScript
			if err := b.round(ctx, size, "warm-up"); err != nil {
				return err
			}
			clear(b.samples)
		}
		for i := range b.plan.rounds {
			if err := b.round(ctx, size, fmt.Sprint("round-", i+1)); err != nil {
				return err
			}
		}
	}
	return nil
}

// round measures the interfaces in turn, so that other load affects them alike.
func (b *benchmark) round(ctx context.Context, size int, name string) error {
	fmt.Fprintln(b.Progress, "   ", name)
	for _, op := range operations() {
		for _, d := range b.drivers {
			if d.calls[op] == nil {
				continue
			}
			j := job{prefix: b.filler.Prefix(), keys: b.plan.keys(op, size)}
			if op.writes() {
				j.prefix = fmt.Sprintf("%s/%d/%s/", d.name, size, name)
			}
			s, err := d.measure(ctx, op, j)
			if err != nil {
				return fmt.Errorf("%s of %d keys through %s: %w", op, j.keys, d.name, err)
			}
			c := cell{op, d.name, size}
			b.samples[c] = append(b.samples[c], s)
		}
	}
	return nil
}

// measure times one job. It fails unless the driver has handled exactly the job's keys.
func (d *driver) measure(ctx context.Context, op operation, j job) (sample, error) {
	before, beforeErr := d.cpu()
	began := time.Now()
	n, err := d.calls[op](ctx, j)
	elapsed := time.Since(began)
	if err != nil {
		return sample{}, err
	}
	if n != j.keys {
		return sample{}, fmt.Errorf("got %d keys", n)
	}
	after, afterErr := d.cpu()
	return sample{elapsed: elapsed, cpu: after - before}, errors.Join(beforeErr, afterErr)
}

// writer makes the calls of acquire and renew from functions that handle one key.
type writer struct {
	acquire func(ctx context.Context, key string) (epoch uint64, err error)
	renew   func(ctx context.Context, key string, epoch uint64) error
	epochs  []uint64 // of the last acquireAll
}

func (w *writer) acquireAll(ctx context.Context, j job) (int, error) {
	w.epochs = nil
	for i := range j.keys {
		epoch, err := w.acquire(ctx, j.key(i))
		if err != nil {
			return i, err
		}
		w.epochs = append(w.epochs, epoch)
	}
	return len(w.epochs), nil
}

func (w *writer) renewAll(ctx context.Context, j job) (int, error) {
	for i, epoch := range w.epochs {
		if err := w.renew(ctx, j.key(i), epoch); err != nil {
			return i, err
		}
	}
	return len(w.epochs), nil
}

// paged returns a call that reads all pages.
func paged(read func(ctx context.Context, prefix, token string) (items int, next string, err error)) call {
	return func(ctx context.Context, j job) (total int, _ error) {
		for token := ""; ; {
			items, next, err := read(ctx, j.prefix, token)
			total += items
			if err != nil || next == "" {
				return total, err
			}
			token = next
		}
	}
}
