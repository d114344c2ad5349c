// Package suite defines the interface between the bench command and its subcommands.
package suite

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// Suite is a subcommand. Its methods are called once each, in order.
type Suite interface {
	// Flags registers the suite's own flags.
	Flags(*flag.FlagSet)
	// Validate checks the parsed flags and completes the configuration.
	Validate() error
	// Run returns after all child processes exit. If only some trials failed, it returns both a
	// report and an error. A lost lease or write is an error, but another missed target is not.
	Run(context.Context, Options) (*report.Report, error)
}

// Options are common to all suites.
type Options struct {
	// Leasenode is the path of the binary.
	Leasenode string
	// Dir is an empty directory for logs and data. Unless Keep is set, a suite may delete a cluster's
	// files when it stops the cluster.
	Dir  string
	Keep bool
	// Progress receives status lines.
	Progress io.Writer
}

// SubsetFlag defines a flag that selects some of the initial values.
func SubsetFlag(flags *flag.FlagSet, name string, values *[]string) {
	all := *values
	flags.Func(name, "a comma-separated `list` (default "+strings.Join(all, ",")+")", func(text string) error {
		*values = strings.Split(text, ",")
		for _, v := range *values {
			if !slices.Contains(all, v) {
				return fmt.Errorf("%q is not one of %v", v, all)
			}
		}
		return nil
	})
}

// ValidateTTL checks the value of --ttl.
func ValidateTTL(ttl time.Duration) error {
	if ttl <= 0 || ttl%time.Second != 0 {
		return fmt.Errorf("--ttl is %v: etcd needs a positive number of whole seconds", ttl)
	}
	return nil
}

// Parse configures s from args. flags may define additional flags.
func Parse(s Suite, flags *flag.FlagSet, args []string) error {
	s.Flags(flags)
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	return s.Validate()
}
