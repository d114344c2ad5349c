package guardtest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

// checkRun is one run of a check. After the first failure all steps are no-ops, so checks need no
// error handling.
type checkRun struct {
	ctx     context.Context // the run's lifetime
	subject Subject
	keys    string // the prefix of this run's keys
	opened  []*process
	steps   []string // the steps so far
	err     error    // the first failure
}

// process is a simulated process with its own handle to the resource.
type process struct {
	*checkRun
	name     string
	resource Resource
}

func (t *checkRun) failf(format string, args ...any) {
	if t.err == nil {
		t.err = fmt.Errorf("%w; steps: %s", fmt.Errorf(format, args...), strings.Join(t.steps, ", "))
	}
}

// step records a step, and reports whether to do it.
func (t *checkRun) step(format string, args ...any) bool {
	if t.err == nil {
		t.steps = append(t.steps, fmt.Sprintf(format, args...))
	}
	return t.err == nil
}

// open opens the resource for one more process.
func (t *checkRun) open() *process {
	p := &process{checkRun: t, name: fmt.Sprintf("process %d", len(t.opened)+1)}
	if !t.step("%s opens", p.name) {
		return p
	}
	resource, err := t.subject.Open(t.ctx)
	if err != nil {
		t.failf("open: %w", err)
		return p
	}
	p.resource = resource
	t.opened = append(t.opened, p)
	return p
}

// close closes all open handles.
func (t *checkRun) close() {
	for _, p := range t.opened {
		if p.resource == nil {
			continue
		}
		if err := p.resource.Close(); err != nil {
			t.failf("close: %w", err)
		}
		p.resource = nil
	}
}

// token returns a token of a key of this run.
func (t *checkRun) token(name string, epoch uint64) guard.Token {
	return guard.Token{Key: t.keys + name, Epoch: epoch}
}

// write sets the value of the token's key.
func (p *process) write(ctx context.Context, token guard.Token, value string, beforeWrite func()) error {
	return p.resource.Write(ctx, Write{Token: token, Value: value, BeforeWrite: beforeWrite})
}

// nothing is a no-op BeforeWrite hook.
func nothing() {}

// accepted expects a write to succeed and be visible.
func (p *process) accepted(token guard.Token, value string) {
	if !p.step("%s writes %.40q at epoch %d", p.name, value, token.Epoch) {
		return
	}
	if err := p.write(p.ctx, token, value, nothing); err != nil {
		p.failf("want a successful write, got %w", err)
		return
	}
	p.has(token.Key, value)
}

// rejected expects a write to have no effect and fail with a [*guard.StaleError] that reports
// newest.
func (p *process) rejected(token guard.Token, newest uint64) {
	before := p.value(token.Key)
	if !p.step("%s writes at epoch %d", p.name, token.Epoch) {
		return
	}
	err := p.write(p.ctx, token, "rejected", nothing)
	stale, ok := errors.AsType[*guard.StaleError](err)
	if !ok {
		p.failf("want *guard.StaleError, got %w", outcome(err))
		return
	}
	p.has(token.Key, before)
	if want := (guard.StaleError{Key: token.Key, Epoch: token.Epoch, Newest: newest}); *stale != want {
		p.failf("want error %+v, got %+v", want, *stale)
	}
}

// invalid expects a write with an invalid token to be rejected and have no effect.
func (p *process) invalid(token guard.Token, field string) {
	before := p.value(p.token("", 1).Key)
	if !p.step("%s writes at epoch %d", p.name, token.Epoch) {
		return
	}
	err := p.write(p.ctx, token, "rejected", nothing)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); !ok || invalid.Field != field {
		p.failf("want *lease.InvalidError for %s, got %w", field, outcome(err))
	}
	p.has(p.token("", 1).Key, before)
}

// has expects key to have this value.
func (p *process) has(key, want string) {
	if got := p.value(key); got != want {
		p.failf("want the value %.40q, got %.40q", want, got)
	}
}

// value returns the value of key.
func (p *process) value(key string) string {
	if p.err != nil {
		return ""
	}
	value, err := p.resource.Read(p.ctx, key)
	if err != nil {
		p.failf("read: %w", err)
	}
	return value
}

var errSuccess = errors.New("success")

// outcome returns err, or an error that describes the unexpected success.
func outcome(err error) error {
	if err == nil {
		return errSuccess
	}
	return err
}
