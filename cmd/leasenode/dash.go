package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// missingDash detects a user's command that has no "--" before it. It must run before cobra parses the command line,
// which would take that command's options for ours: "lock job pg_dump -h db" would print the help and exit with 0.
//
// With the error, it returns our command, and the arguments before the user's.
func missingDash(root *cobra.Command, args []string) (cmd *cobra.Command, ours []string, err error) {
	cmd, args, _ = root.Find(args) // cobra reports the error later
	var operands []string          // those that precede the user's command
	switch cmd.CommandPath() {
	case "leasenode lock":
		operands = []string{"KEY"}
	case "leasenode database exec":
		operands = []string{"SERVICE/KEY"}
	case "leasenode proxy":
	default:
		return cmd, nil, nil
	}

	for i, seen := 0, 0; i < len(args); i++ {
		if seen > 0 && (args[i] == "-h" || args[i] == "--help") { // the operand is the user's command if $KEY is unset
			continue
		}
		if isFlag := len(args[i]) > 1 && args[i][0] == '-'; isFlag {
			flag, hasValue := lookupFlag(cmd, args[i])
			if flag == nil { // "--", a request for help, or a mistake that cobra reports
				break
			}
			if !hasValue && flag.NoOptDefVal == "" {
				i++
			}
			continue
		}
		seen++
		if seen > len(operands) {
			name := strings.TrimPrefix(cmd.CommandPath(), "leasenode ")
			usage := strings.Join(append([]string{name}, operands...), " ")
			return cmd, args[:i], usagef(`%s requires "--" before the command: %s -- COMMAND [ARG...]`, name, usage)
		}
	}
	return cmd, nil, nil
}

// lookupFlag returns the flag of cmd that arg names, or nil, and whether arg includes its value.
func lookupFlag(cmd *cobra.Command, arg string) (flag *pflag.Flag, hasValue bool) {
	if long, ok := strings.CutPrefix(arg, "--"); ok {
		name, _, hasValue := strings.Cut(long, "=")
		return cmd.Flag(name), hasValue
	}
	return cmd.InheritedFlags().ShorthandLookup(arg[1:2]), len(arg) > 2
}
