package statestoretest

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder/statestore"
)

// Subject is a store under test.
type Subject struct {
	// Store is the store. It may have objects, which are left alone.
	Store statestore.ObjectStore
	// Reopen returns what another process sees of the store, or the same one after a restart. Without
	// it, that is not checked.
	Reopen func() (statestore.ObjectStore, error)
	// PageSize is how many names the service lists in one answer, such as 1000; 0 if it lists all.
	PageSize int
	// PartSize is the size from which the client of the service uploads an object in parts, such as 16
	// MiB; 0 if it never does.
	PartSize int
}

// Check is one named part of the contract of [statestore.ObjectStore].
type Check struct {
	// Name is a sentence that says what has to hold, unique and stable.
	Name string
	run  func(context.Context, checkRun) error
}

// Failure is a check that a store did not pass.
type Failure struct {
	Check string
	// Err says what was done, what was expected and what came.
	Err error
}

// checkRun is one run of a check, with names of its own.
type checkRun struct {
	Subject
	dir string
}

func (t checkRun) name(s string) string { return t.dir + s }

// put puts an object that nobody else puts.
func (t checkRun) put(ctx context.Context, object []byte, names ...string) error {
	for _, name := range names {
		if err := t.Store.PutIfAbsent(ctx, t.name(name), object); err != nil {
			return fmt.Errorf("the first put of %s: %w", name, err)
		}
	}
	return nil
}

// Against runs the check and returns what was wrong, or nil. It works below a name that begins with
// "conformance-" and is made up at random, and deletes what it has put. The store has to be up: a call
// that fails for want of it is a failure.
func (c Check) Against(ctx context.Context, s Subject) error {
	t := checkRun{Subject: s, dir: "conformance-" + strings.ToLower(rand.Text()) + "/"}
	err := c.run(ctx, t)
	if deleted := s.Store.DeletePrefix(ctx, t.dir); err == nil && deleted != nil {
		err = fmt.Errorf("delete what was put: %w", deleted)
	}
	return err
}

// Checks returns all checks. They are independent of each other, and can run at the same time.
func Checks() []Check { return append(objectChecks(), prefixChecks()...) }

// Run runs all checks against s and returns every failure, in the order of the checks; none for a store
// that keeps the contract.
func Run(ctx context.Context, s Subject) []Failure {
	var failures []Failure
	for _, check := range Checks() {
		if err := check.Against(ctx, s); err != nil {
			failures = append(failures, Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}
