package guardtest

import (
	"context"
	"crypto/rand"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
)

// Subject is a guarded resource under test: a set of values by key.
type Subject struct {
	// Open opens the resource as a separate process would. The handle must share no memory with
	// earlier handles, which may still be in use.
	Open func(context.Context) (Resource, error)
	// Wait is how long checks stall an older owner's write to see whether a newer one overtakes it.
	// It must exceed the write latency, or races can go undetected. Larger values slow the suite
	// down. Default: 100 ms.
	Wait time.Duration
}

// Resource is one process's handle to a guarded resource. It must be safe for concurrent use.
type Resource interface {
	// Write checks the token and sets the value of its key. It returns the guard's error on
	// rejection, and another error if the value may not have been written.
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
	// BeforeWrite must be called between the token check and the write. It may block.
	BeforeWrite func()
}

// Check verifies one rule of a guard.
type Check struct {
	// Name states the rule. It is unique and stable.
	Name string
	run  func(*checkRun)
}

// Failure is a check that a subject did not pass.
type Failure struct {
	Check string
	// Err describes the expected and actual results, and the steps that led to them.
	Err error
}

// Run runs the check against s and returns nil if it passes. It creates random keys under
// "guardtest/" and does not remove them.
func (c Check) Run(ctx context.Context, s Subject) error {
	if s.Wait == 0 {
		s.Wait = 100 * time.Millisecond
	}
	t := &checkRun{ctx: ctx, subject: s, keys: "guardtest/" + rand.Text() + "/"}
	c.run(t)
	t.close()
	return t.err
}

// Run runs all [Checks] against s sequentially and returns the failures.
func Run(ctx context.Context, s Subject) []Failure {
	var failures []Failure
	for _, check := range Checks() {
		if err := check.Run(ctx, s); err != nil {
			failures = append(failures, Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}
