package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file checks the command line before cobra parses it. Cobra would take the options of a user's command for ours,
// so that "lock job pg_dump -h db" would print the help and exit with 0. And it would report "1s\r" as a bad duration,
// without the cause.

// checkCommandLine returns the command that a.args name. It rejects a missing or damaged value, and a user's command
// that has no "--" before it.
func (a *app) checkCommandLine(root *cobra.Command) (*cobra.Command, error) {
	cmd, args, _ := root.Find(a.args) // cobra reports the error later
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) {
		return cmd, nil // the user is still typing
	}
	words := scanWords(cmd, args)
	if operands, runsProgram := operandsBeforeProgram(cmd); runsProgram {
		words = slices.DeleteFunc(words, func(w word) bool { return w.afterDash })
		if program, found := findProgram(words, len(operands)); found {
			a.args = args[:program.index] // the rest does not select the format of the error
			if err := checkMissingValues(scanWords(cmd, a.args)); err != nil {
				return cmd, err
			}
			name := strings.TrimPrefix(cmd.CommandPath(), "leasenode ")
			usage := strings.Join(append([]string{name}, operands...), " ")
			return cmd, usagef(`%s requires "--" before the command: %s -- COMMAND [ARG...]`, name, usage)
		}
	}
	if err := checkMissingValues(words); err != nil {
		return cmd, err
	}
	return cmd, a.checkWords(words)
}

// checkMissingValues rejects a flag that would take the next flag for its value. With $ME unset,
// "--owner $ME --quiet" would give every caller the owner "--quiet".
func checkMissingValues(words []word) error {
	for _, w := range words {
		if w.isSeparate && strings.HasPrefix(w.value, "--") {
			next, _, _ := strings.Cut(w.value, "=") // its value may be a secret
			return usagef("--%s needs a value, but %q follows it (unset variable?): provide one, or join the two with =",
				w.flag.Name, next)
		}
	}
	return nil
}

// operandsBeforeProgram reports whether cmd runs a command of the user's, and names the arguments that precede it.
func operandsBeforeProgram(cmd *cobra.Command) (operands []string, runsProgram bool) {
	switch cmd.CommandPath() {
	case "leasenode lock":
		return []string{"KEY"}, true
	case "leasenode database exec":
		return []string{"SERVICE/KEY"}, true
	case "leasenode guard":
		return []string{"IN", "OUT", "GRACE"}, true
	case "leasenode proxy":
		return nil, true
	default:
		return nil, false
	}
}

// findProgram returns the first argument beyond that many operands.
func findProgram(words []word, operands int) (_ word, found bool) {
	seen := 0
	for _, w := range words {
		switch {
		case !w.isFlag:
			seen++
			if seen > operands {
				return w, true
			}
		case seen > 0 && (w.value == "-h" || w.value == "--help"): // the operand is the user's command if $KEY is unset
		case w.flag == nil: // a request for help, or a mistake that cobra reports
			return word{}, false
		}
	}
	return word{}, false
}

// word is an argument, or a flag with its value.
type word struct {
	index      int
	value      string // the whole word, if it is an unknown flag
	isFlag     bool
	flag       *pflag.Flag // nil if it is unknown, as those for help are before cobra runs
	afterDash  bool
	isSeparate bool // the value is the word after the flag
}

// scanWords splits the command line of cmd as cobra will.
func scanWords(cmd *cobra.Command, args []string) (words []word) {
	afterDash := false
	for i := 0; i < len(args); i++ {
		if args[i] == "--" && !afterDash {
			afterDash = true
			continue
		}
		w := word{index: i, value: args[i], afterDash: afterDash}
		w.isFlag = !afterDash && len(args[i]) > 1 && args[i][0] == '-'
		if w.isFlag {
			flag, value, hasValue := lookupFlag(cmd, args[i])
			w.flag = flag
			switch {
			case flag == nil:
			case hasValue:
				w.value = value
			case flag.NoOptDefVal != "":
				w.value = flag.NoOptDefVal
			case i+1 < len(args):
				i++
				w.value, w.isSeparate = args[i], true
			}
		}
		words = append(words, w)
	}
	return words
}

// lookupFlag returns the flag of cmd that arg names, or nil, and the value that arg includes.
func lookupFlag(cmd *cobra.Command, arg string) (flag *pflag.Flag, value string, hasValue bool) {
	if long, ok := strings.CutPrefix(arg, "--"); ok {
		name, value, hasValue := strings.Cut(long, "=")
		return cmd.Flag(name), value, hasValue
	}
	return cmd.InheritedFlags().ShorthandLookup(arg[1:2]), strings.TrimPrefix(arg[2:], "="), len(arg) > 2
}
