package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// This file tells the user what to type: corrections for a mistyped command or flag, and complete command lines
// for the next step, such as the renewal after an acquire.

// onlyCommands is a [cobra.PositionalArgs] that rejects unknown subcommands and suggests similar
// ones.
func onlyCommands(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	err := fmt.Errorf("unknown command %q for %q", args[0], cmd.CommandPath())
	if advice := alternative(cmd, args[0]); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}
	var similar []string
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() && isSimilar(args[0], sub.Name()) {
			similar = append(similar, sub.Name())
		}
	}
	return didYouMean(err, similar)
}

// alternative returns advice for a subcommand or flag that other tools have but cmd does not, or "".
func alternative(cmd *cobra.Command, typed string) string {
	switch cmd.Name() + " " + typed {
	case "leasenode unlock":
		return `did you mean "release"?`
	case "leasenode delete", "leasenode del", "leasenode remove", "leasenode rm":
		return `did you mean "retire"?`
	case "leasenode revoke":
		return `did you mean "evict"?`
	case "leasenode ls":
		return `did you mean "list"?`
	case "dev stop", "dev down":
		return `press Ctrl-C in the terminal of "leasenode dev", or send it SIGTERM`
	case "dev start", "dev up":
		return `run "leasenode dev" without a subcommand`
	case "serve --token-file":
		return "to require tokens from clients, use --policy"
	}
	switch typed {
	case "--json", "--format":
		return `use "-o json"`
	case "--config", "--config-file":
		return "there is no configuration file: use flags or LEASENODE_* environment variables"
	}
	return ""
}

// flagError is a [cobra.Command.SetFlagErrorFunc] that says what to type instead.
func flagError(cmd *cobra.Command, err error) error {
	if typed := cmd.Flags().Args(); cmd.HasSubCommands() && len(typed) > 0 {
		return onlyCommands(cmd, typed) // the flag belongs to a mistyped subcommand
	}
	if missing, ok := errors.AsType[*pflag.ValueRequiredError](err); ok {
		return withExample(err, missing.GetFlag())
	}

	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		f := invalid.GetFlag()
		if !isUnused(f) {
			return withExample(err, f)
		}
		// The flag is a global one that has no effect on this command, which therefore rejects every value.
		err = fmt.Errorf("%q does not use --%s", cmd.CommandPath(), f.Name)
		if advice := alternative(cmd, "--"+f.Name); advice != "" {
			return fmt.Errorf("%w; %s", err, advice)
		}
	}

	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	typed := unknown.GetSpecifiedName()
	if shorthands := unknown.GetSpecifiedShortnames(); shorthands != "" {
		typed = shorthands // -owner is parsed as -o -w -n -e -r
	}
	if advice := alternative(cmd, "--"+typed); advice != "" {
		return fmt.Errorf("%w; %s", err, advice)
	}

	var similar []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && isSimilar(typed, f.Name) {
			similar = append(similar, "--"+f.Name)
		}
	})
	return didYouMean(err, similar)
}

// withExample adds a valid value to the error of a duration flag.
func withExample(err error, f *pflag.Flag) error {
	if f.Value.Type() != "duration" {
		return err
	}
	return fmt.Errorf("%w; give a duration, such as --%s 30s", err, f.Name)
}

func didYouMean(err error, names []string) error {
	if len(names) == 0 {
		return err
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = fmt.Sprintf("%q", name)
	}
	return fmt.Errorf("%w; did you mean %s?", err, strings.Join(quoted, " or "))
}

// isSimilar reports whether typed is an abbreviation of name, or name with a typo. A typo is at most two edits,
// which must not change more than half of what was typed.
func isSimilar(typed, name string) bool {
	edits := editDistance(typed, name)
	isAbbreviation := len(typed) > 1 && strings.HasPrefix(name, typed)
	isTypo := edits <= 2 && 2*edits <= len(typed)
	return isAbbreviation || isTypo
}

// editDistance returns how many bytes must be inserted, deleted or replaced to turn a into b (the Levenshtein
// distance). It keeps only one row of the usual table, and overwrites it from left to right.
func editDistance(a, b string) int {
	// At the start of round i, row[j] is the distance between a[:i] and b[:j].
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0] // the value that row[j] had before this round
		row[0] = i + 1
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal = row[j+1]
			deleted := row[j+1] + 1
			inserted := row[j] + 1
			row[j+1] = min(deleted, inserted, replaced)
		}
	}
	return row[len(b)]
}

// suggest returns a command line that the owner of r can type next.
func (a *app) suggest(command string, r lease.Record, more ...string) string {
	flags := []string{"--owner", r.Owner, "--epoch", strconv.FormatUint(r.Epoch, 10)}
	return a.suggestFor(command, r.Key, append(flags, more...)...)
}

// suggestFor returns a command line for a key. It repeats the flags for the cluster that the user has typed. A key
// that starts with a dash goes last, after "--", so that it is not taken for a flag.
func (a *app) suggestFor(command, key string, flags ...string) string {
	words := strings.Fields(command)
	if !strings.HasPrefix(key, "-") {
		words = append(words, key)
	}
	words = append(words, flags...)
	words = append(words, a.clusterFlags...)
	if strings.HasPrefix(key, "-") {
		words = append(words, "--", key)
	}
	return a.commandLine(words...)
}

// typedClusterFlags returns the value for a.clusterFlags. Call it before the environment is applied to cmd.
func (a *app) typedClusterFlags(cmd *cobra.Command) (words []string) {
	if cmd.Flags().Changed("endpoints") {
		words = append(words, "--endpoints", strings.Join(a.endpoints, ","))
	}
	for _, name := range []string{"cluster-id", "tls-cert", "tls-key", "tls-ca", "token-file"} {
		if f := cmd.Flags().Lookup(name); f != nil && f.Changed {
			words = append(words, "--"+name, f.Value.String())
		}
	}
	if a.literal && cmd.Flags().Changed(literalFlag) {
		words = append(words, "--"+literalFlag)
	}
	return words
}

// commandLine returns a shell-quoted leasenode command.
func (a *app) commandLine(words ...string) string {
	quoted := []string{quote.ShellWord(a.name)}
	for _, word := range words {
		quoted = append(quoted, quote.ShellWord(word))
	}
	return strings.Join(quoted, " ")
}
