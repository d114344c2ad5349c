package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// arguments describes a command's positional arguments, using the names from its help.
type arguments struct {
	what     string // name of one argument: "KEY"
	min, max int    // number of arguments; max is 0 for no limit
}

func oneKey(cmd *cobra.Command, args []string) error {
	return arguments{what: "KEY", min: 1, max: 1}.check(cmd, args)
}

// noArguments rejects all positional arguments. If the first looks like a subcommand or a value for --prefix, it
// suggests what the user may have meant.
func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if cmd.HasSubCommands() {
		return onlyCommands(cmd, args)
	}
	err := fmt.Errorf("%q takes no arguments, but got %q", cmd.CommandPath(), args[0])
	if cmd.Flags().Lookup("prefix") != nil && args[0] != "" {
		return didYouMean(err, []string{"--prefix " + args[0]})
	}
	return err
}

// check implements [cobra.PositionalArgs].
func (a arguments) check(cmd *cobra.Command, args []string) error {
	switch {
	case len(args) < a.min:
		return fmt.Errorf("%q requires a %s", cmd.CommandPath(), a.what)
	case slices.Contains(args, ""):
		return fmt.Errorf("%q got an empty %s (unset variable?): %s", cmd.CommandPath(), a.what, a.emptyAdvice())
	case a.max == 1 && len(args) > a.max:
		return fmt.Errorf("%q takes one %s, but got %d", cmd.CommandPath(), a.what, len(args))
	case a.max > 1 && len(args) > a.max:
		return fmt.Errorf("%q takes %d arguments, but got %d", cmd.CommandPath(), a.max, len(args))
	default:
		return nil
	}
}

// emptyAdvice says what to do about an empty argument.
func (a arguments) emptyAdvice() string {
	if a.min == 0 {
		return "provide a value or omit it"
	}
	return "provide a value"
}

// userMessage rewrites cobra's error `required flag(s) "epoch", "owner" not set` as `missing required --epoch and
// --owner`. It returns other errors unchanged.
func userMessage(err error) error {
	text := err.Error()
	if names, ok := strings.CutPrefix(text, "required flag(s) "); ok {
		names = strings.ReplaceAll(strings.TrimSuffix(names, " not set"), `"`, "")
		return errors.New("missing required --" + strings.ReplaceAll(names, ", ", " and --"))
	}
	return err
}
