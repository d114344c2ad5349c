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
	// Store need not be empty. Checks do not touch existing objects.
	Store statestore.ObjectStore
	// Reopen opens the store as another or a restarted process would. If it is nil, persistence is
	// not checked.
	Reopen func() (statestore.ObjectStore, error)
	// PageSize is the number of names per list response, such as 1000, or 0 if the service does not
	// paginate.
	PageSize int
	// PartSize is the threshold for multipart uploads in bytes, such as 16 MiB, or 0 if they are
	// not used.
	PartSize int
}

// Check verifies one rule of [statestore.ObjectStore].
type Check struct {
	// Name states the rule. It is unique and stable.
	Name string
	run  func(context.Context, checkRun) error
}

// Failure is a check that a store did not pass.
type Failure struct {
	Check string
	// Err describes the operation and its expected and actual results.
	Err error
}

// checkRun is one run of a check, under its own prefix.
type checkRun struct {
	Subject
	dir string
}

func (t checkRun) name(s string) string { return t.dir + s }

// put stores object under each of the unused names.
func (t checkRun) put(ctx context.Context, object []byte, names ...string) error {
	for _, name := range names {
		if err := t.Store.PutIfAbsent(ctx, t.name(name), object); err != nil {
			return fmt.Errorf("put new object %s: %w", name, err)
		}
	}
	return nil
}

// Run runs the check against s and returns nil if it passes. It creates objects under a random
// prefix that starts with "conformance-", and deletes them afterward. An unavailable store fails
// the check.
func (c Check) Run(ctx context.Context, s Subject) error {
	t := checkRun{Subject: s, dir: "conformance-" + strings.ToLower(rand.Text()) + "/"}
	err := c.run(ctx, t)
	if deleteErr := s.Store.DeletePrefix(ctx, t.dir); err == nil && deleteErr != nil {
		err = fmt.Errorf("clean up: %w", deleteErr)
	}
	return err
}

// Checks returns all checks. They are independent of each other, and can run at the same time.
func Checks() []Check { return append(objectChecks(), prefixChecks()...) }

// Run runs all [Checks] against s and returns the failures in order.
func Run(ctx context.Context, s Subject) []Failure {
	var failures []Failure
	for _, check := range Checks() {
		if err := check.Run(ctx, s); err != nil {
			failures = append(failures, Failure{Check: check.Name, Err: err})
		}
	}
	return failures
}
