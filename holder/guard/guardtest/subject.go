package guardtest

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
)

// Subject is a guarded resource under test: a set of values by key.
type Subject struct {
	// Open opens the resource as one more process does: what it returns shares nothing in memory
	// with what was opened before, which may still be in use.
	Open func(context.Context) (Resource, error)
	// Wait is how long a check has a newer owner wait for an older one that is in the middle of its
	// write; 0 means 100 ms. A guard that is right makes it wait all that time, and several checks
	// do so. One that is wrong may be found only if it answers within that time.
	Wait time.Duration
	// Backup saves the resource, tokens included, and returns a function that restores it while
	// nobody has it open. Without Backup, no check restores anything.
	Backup func(context.Context) (restore func(context.Context) error, err error)
}

// Resource is the resource as one process has it open. Its methods are called concurrently.
type Resource interface {
	// Write has the guard check the token, and sets the value of the token's key, as a program that
	// holds the lease does. It returns the guard's error, and any other if the value may not have
	// been written.
	Write(context.Context, Write) error
	// Read returns the value of a key, or "" if it has none. It sees every write that has returned.
	Read(ctx context.Context, key string) (string, error)
	// Close closes the resource.
	Close() error
}

// Write is a write to a [Resource].
type Write struct {
	Token guard.Token
	Value string
	// Between is called after the guard has checked the token, and before the value is written or,
	// where both are done at once, before that. It may take its time. If the write begins again, it
	// is called again.
	Between func()
}

// Check is one rule that a guard keeps.
type Check struct {
	// Name is a sentence that says the rule, unique and stable.
	Name string
	run  func(*checkRun)
}

// Failure is a check that a subject did not pass.
type Failure struct {
	Check string
	// Err says what was done, what was expected and what happened.
	Err error
}

// Against runs the check, and returns what is wrong, or nil. It uses keys of its own, which begin
// with "guardtest/", and leaves their values behind. ctx bounds all of it.
func (c Check) Against(ctx context.Context, s Subject) error {
	if s.Wait == 0 {
		s.Wait = 100 * time.Millisecond
	}
	t := &checkRun{ctx: ctx, subject: s, keys: "guardtest/" + rand.Text() + "/"}
	c.run(t)
	t.close()
	return t.err
}

// Run runs all checks on s, one after the other, and returns every failure. There is none if the
// guard is right.
func Run(ctx context.Context, s Subject) []Failure {
	var failures []Failure
	for _, check := range Checks() {
		if err := check.Against(ctx, s); err != nil {
			failures = append(failures, Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}
