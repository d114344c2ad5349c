package guardtest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

// checkRun is one run of one check. After the first fault it does nothing more, so that a check reads
// as a list of steps.
type checkRun struct {
	ctx     context.Context // for the length of the run
	subject Subject
	keys    string // what all keys of this run begin with
	opened  []*process
	steps   []string // what was done so far
	err     error    // the first fault
}

// process is the resource as one process of a run has it open.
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

// close closes what is open.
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

// write makes value the value of the token's key, and calls between before.
func (p *process) write(ctx context.Context, token guard.Token, value string, between func()) error {
	return p.resource.Write(ctx, Write{Token: token, Value: value, Between: between})
}

// nothing happens between the check and the write.
func nothing() {}

// done expects a write to be done, and to be read.
func (p *process) done(token guard.Token, value string) {
	if !p.step("%s writes %.40q under %d", p.name, value, token.Epoch) {
		return
	}
	if err := p.write(p.ctx, token, value, nothing); err != nil {
		p.failf("want the write done, got %w", err)
		return
	}
	p.has(token.Key, value)
}

// rejected expects a write to be refused, because newest was seen, and to change nothing.
func (p *process) rejected(token guard.Token, newest uint64) {
	stale := p.stale(token)
	if want := (guard.StaleError{Key: token.Key, Epoch: token.Epoch, Newest: newest}); p.err == nil && stale != want {
		p.failf("want the error to say %+v, got %+v", want, stale)
	}
}

// stale expects a write to be refused with a [*guard.StaleError], which it returns, and to change
// nothing.
func (p *process) stale(token guard.Token) guard.StaleError {
	before := p.value(token.Key)
	if !p.step("%s writes under %d", p.name, token.Epoch) {
		return guard.StaleError{}
	}
	err := p.write(p.ctx, token, "refused", nothing)
	stale, ok := errors.AsType[*guard.StaleError](err)
	if !ok {
		p.failf("want the write refused with a *guard.StaleError, got %w", outcome(err))
		return guard.StaleError{}
	}
	p.has(token.Key, before)
	return *stale
}

// invalid expects a write to be refused for a token that no lease has, and to change nothing.
func (p *process) invalid(token guard.Token, field string) {
	before := p.value(p.token("", 1).Key)
	if !p.step("%s writes under %d", p.name, token.Epoch) {
		return
	}
	err := p.write(p.ctx, token, "refused", nothing)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); !ok || invalid.Field != field {
		p.failf("want the write refused with a *lease.InvalidError about the %s, got %w", field, outcome(err))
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

var errDone = errors.New("it done")

// outcome returns what came of a write as an error, whatever it was.
func outcome(err error) error {
	if err == nil {
		return errDone
	}
	return err
}
