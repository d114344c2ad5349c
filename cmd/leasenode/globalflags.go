package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// usesGlobalFlag reports whether a global flag has an effect on cmd. Commands that connect to
// --endpoints use all of them, and --output also formats errors.
func usesGlobalFlag(cmd *cobra.Command, flag string) bool {
	name := strings.TrimPrefix(cmd.CommandPath(), "leasenode ")
	under := func(paths ...string) bool {
		return slices.ContainsFunc(paths, func(path string) bool {
			rest, ok := strings.CutPrefix(name, path)
			return ok && (rest == "" || rest[0] == ' ')
		})
	}
	switch {
	case flag == "output" || flag == literalFlag:
		return true
	case under("serve", "dev-node"):
		return strings.HasPrefix(flag, "tls-")
	case under("dev"):
		return flag == "timeout"
	case under("proxy"):
		return flag != "timeout"
	default:
		return !under("backup inspect", "cert", "check", "database export", "guard", "policy", "version")
	}
}

// restrictGlobalFlags makes cmd and its subcommands reject the global flags that they do not use,
// and omit them from their help. Their environment variables are ignored, since nodes and clients
// can share an environment.
func restrictGlobalFlags(cmd *cobra.Command) {
	cmd.Root().PersistentFlags().VisitAll(func(f *pflag.Flag) {
		if !usesGlobalFlag(cmd, f.Name) {
			cmd.Flags().AddFlag(&pflag.Flag{Name: f.Name, Value: unusedFlag{}, Hidden: true})
		}
	})
	for _, sub := range cmd.Commands() {
		restrictGlobalFlags(sub)
	}
}

// unusedFlag is a [pflag.Value] that shadows a global flag and rejects every value.
type unusedFlag struct{}

func (unusedFlag) String() string   { return "" }
func (unusedFlag) Type() string     { return "string" }
func (unusedFlag) Set(string) error { return errors.ErrUnsupported }

// isUnused reports whether f, which may be nil, shadows a global flag.
func isUnused(f *pflag.Flag) bool { return f != nil && f.Value == pflag.Value(unusedFlag{}) }
