package main

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// checkEnd rejects a value that ends with a control character. A script or an environment file with CRLF line endings
// adds one, which would become an invisible part of a name.
func checkEnd(value string) error {
	if last, _ := utf8.DecodeLastRuneInString(value); unicode.IsControl(last) {
		return usagef("%q ends with a control character: if it comes from a file with CRLF line endings, convert that to LF",
			value)
	}
	return nil
}

// checkArgumentEnds applies [checkEnd] to the command line, except to lists and to the user's command.
func checkArgumentEnds(root *cobra.Command, args []string) error {
	cmd, args, _ := root.Find(args) // cobra reports the error later
	runsCommand := slices.Contains([]string{"lock", "proxy", "exec", "guard"}, cmd.Name())
	for i := 0; i < len(args); i++ {
		if args[i] == "--" && runsCommand {
			break
		}
		if strings.HasPrefix(args[i], "--") {
			if flag, hasValue := lookupFlag(cmd, args[i]); flag != nil && isList(flag) {
				if !hasValue {
					i++
				}
				continue
			}
		}
		if err := checkEnd(args[i]); err != nil {
			return err
		}
	}
	return nil
}

// isList reports whether flag takes a list, in which line endings only separate items.
func isList(flag *pflag.Flag) bool { return flag.Value.Type() == "stringSlice" }
