package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasenode/leasenode/internal/base/setting"
)

// This file adds to cobra's flags what all commands share: values from LEASENODE_* environment variables, shell
// completion, and two more types of flag.

// fromEnvironment reports whether an environment variable can set a flag of cmd. That applies to the global flags,
// and to the flags of serve, dev and proxy, except those of the test clock.
//
// Flags that select a lease are excluded. "leasenode lock" sets LEASENODE_KEY and LEASENODE_EPOCH for the program
// that it runs, and they must not become the --key or --epoch of a leasenode command in that program.
func fromEnvironment(cmd *cobra.Command, flag string) bool {
	if isUnused(cmd.Flags().Lookup(flag)) { // a global flag that cmd rejects
		return false
	}
	switch flag {
	case "endpoints", "cluster-id", "timeout", "hedge-delay", "output", literalFlag,
		"tls-cert", "tls-key", "tls-ca", "token-file":
		return true
	case "help", "version", "to", "test-clock":
		return false
	}
	for ; cmd != nil; cmd = cmd.Parent() {
		if name := cmd.Name(); name == "serve" || name == "dev" || name == "proxy" {
			return true
		}
	}
	return false
}

// envName returns the environment variable for a flag.
func envName(flag string) string { return setting.Variable(flag) }

// lookupEnv returns the last value of name in env. An empty value counts as not set.
func lookupEnv(env []string, name string) (value string, ok bool) {
	value, _ = setting.Lookup(env, name)
	return value, value != ""
}

// describeFlags adds the environment variables to the help of the flags, makes their numbers decimal, and registers
// shell completion for their values.
func describeFlags(cmd *cobra.Command) {
	describe := func(f *pflag.Flag) {
		f.Value = setting.Decimal(f.Value)
		if fromEnvironment(cmd, f.Name) {
			f.Usage += " [$" + envName(f.Name) + "]"
		}
		complete := cobra.NoFileCompletions
		if c, ok := f.Value.(*choice); ok {
			complete = cobra.FixedCompletions(c.words, cobra.ShellCompDirectiveNoFileComp)
		}
		if f.Name == "data-dir" {
			complete = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
		}
		if f.Name == "op" {
			complete = completeOps
		}
		if err := cmd.RegisterFlagCompletionFunc(f.Name, complete); err != nil {
			panic(err) // a bug: the flag is described twice
		}
	}
	cmd.LocalNonPersistentFlags().VisitAll(describe)
	cmd.PersistentFlags().VisitAll(describe)
	for _, sub := range cmd.Commands() {
		describeFlags(sub)
	}
}

// applyEnvironment fills the unset flags of cmd from the environment.
func (a *app) applyEnvironment(cmd *cobra.Command) error {
	var firstErr error
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Changed || firstErr != nil || !fromEnvironment(cmd, f.Name) {
			return
		}
		value, isSet, err := setting.Read(a.env, f.Name)
		if err != nil {
			firstErr = &usageError{err}
		} else if isSet {
			firstErr = a.checkVariable(f, value)
		}
		if firstErr != nil || value == "" {
			return
		}
		if err := cmd.Flags().Set(f.Name, value); err != nil {
			firstErr = usagef("invalid environment variable %s=%s for --%s: %v",
				envName(f.Name), value, f.Name, rootCause(err))
		}
	})
	return firstErr
}

// rootCause returns what is wrong with a value, without pflag's text about the flag.
func rootCause(err error) error {
	for {
		inner, ok := err.(interface{ Unwrap() error })
		if !ok || inner.Unwrap() == nil {
			return err
		}
		err = inner.Unwrap()
	}
}

// choice is an enum flag value. The first word is the default.
type choice struct {
	value string
	words []string
}

func newChoice(words ...string) *choice { return &choice{value: words[0], words: words} }

func (c *choice) String() string { return c.value }
func (c *choice) Type() string   { return strings.Join(c.words, "|") }

// Set implements [pflag.Value].
func (c *choice) Set(s string) error {
	if !slices.Contains(c.words, s) {
		return fmt.Errorf("%q must be one of: %s", s, strings.Join(c.words, ", "))
	}
	c.value = s
	return nil
}

// attributes is the value of a flag that can be repeated, and collects name=value pairs.
type attributes map[string]string

func (a attributes) String() string { return attributesText(a) }
func (a attributes) Type() string   { return "name=value" }

// Set implements [pflag.Value].
func (a attributes) Set(pair string) error {
	name, value, ok := strings.Cut(pair, "=")
	if !ok || name == "" {
		return fmt.Errorf("%q is not of the form name=value", pair)
	}
	if _, ok := a[name]; ok {
		return fmt.Errorf("duplicate attribute %q", name)
	}
	a[name] = value
	return nil
}
