package main

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasenode/leasenode/internal/base/address"
)

// This file rejects the values that a file, a template or a script has damaged. Docker's --env-file keeps quotes,
// systemd keeps a comment, and an unset variable leaves nothing. Such a value would silently name another key, directory
// or cluster, or turn off a check. Nothing is repaired, because the user may mean it, and says so with --literal.

// literalFlag turns off [app.checkValue].
const literalFlag = "literal"

// A damage is a trace that a value's source has left in it.
type damage struct {
	pattern string
	problem string
	inText  bool     // it is also rejected in free text, which no file provides
	onlyIn  []string // the flags to which it applies, or nil for all values
}

// damages is never modified. The first that matches is reported.
var damages = []damage{
	{
		pattern: `\p{Cc}$`, inText: true,
		problem: "ends with a control character: if it comes from a file with CRLF line endings, convert that to LF",
	},
	{pattern: `\x{FEFF}`, problem: "has a byte order mark: save its file without one"},
	{pattern: `^["'“‘]|/"[^/]*"(/|$)`, problem: "has quotes, which files such as Docker's --env-file keep: remove them"},
	{pattern: `\s#|^#\s`, problem: "has a comment, which an environment file keeps: move that to a line of its own"},
	{pattern: `^[\s\p{Zs}]|\p{Zs}$`, problem: "begins or ends with white space: remove that"},
	{pattern: `\$\{\w|\$\(\w+\)|^~/|(^|/)\$[A-Z_][A-Z0-9_]*(/|$)`, problem: unexpanded},
	// These paths are created if they do not exist, and would then get the data.
	{pattern: `\$[A-Za-z_]|^~`, problem: unexpanded, onlyIn: []string{"data-dir", "sqlite", "sqlite-link"}},
}

const unexpanded = "has a variable or ~ that was not expanded: write its value"

// checkValue rejects a damaged value of a flag or, if f is nil, an argument.
func (a *app) checkValue(f *pflag.Flag, value string) error {
	if a.literal {
		return nil
	}
	if f != nil && isList(f) {
		value = strings.Join(address.Items(value), " ")
	}
	isAmong := func(names ...string) bool { return f != nil && slices.Contains(names, f.Name) }
	isText := isAmong("attr", "by", "owner")
	for _, d := range damages {
		applies := (d.inText || !isText) && (d.onlyIn == nil || isAmong(d.onlyIn...))
		if applies && regexp.MustCompile(d.pattern).MatchString(value) {
			if f != nil {
				value = address.Redact(value)
			}
			if f != nil && !takesNames(f) {
				return fmt.Errorf("%q %s", value, d.problem)
			}
			return fmt.Errorf("%q %s; if you mean exactly this value, add --%s or set %s=true",
				value, d.problem, literalFlag, envName(literalFlag))
		}
	}
	return nil
}

// takesNames reports whether a value of f could be valid with a damage. A number or an address could not.
func takesNames(f *pflag.Flag) bool {
	return !isList(f) && !slices.Contains([]string{"bool", "duration", "int", "uint64"}, f.Value.Type())
}

// isList reports whether f takes a list, in which line endings and spaces only separate items.
func isList(f *pflag.Flag) bool {
	return f.Value.Type() == "stringSlice" || f.Name == "cluster" || f.Name == "dial"
}

// checkWords applies [app.checkValue] to the command line. It first sets a.literal, which cobra would do too late.
func (a *app) checkWords(words []word) error {
	literal, _ := lookupEnv(a.env, envName(literalFlag))
	for _, w := range words {
		if w.flag != nil && w.flag.Name == literalFlag {
			literal = w.value
		}
	}
	a.literal, _ = strconv.ParseBool(literal) // the flag reports an invalid value later

	for _, w := range words {
		err := a.checkValue(w.flag, w.value)
		switch {
		case err == nil:
		case w.flag == nil:
			return usagef("invalid argument: %v", err)
		default:
			return usagef("invalid --%s: %v", w.flag.Name, err)
		}
	}
	return nil
}

var (
	// canBeEmpty lists the flags that accept an empty value.
	canBeEmpty = []string{"peer-listen", "api-listen", "dial", "metrics-addr"}
	// emptyMeansNone lists the further flags whose variable can be empty, because a template cannot always omit it.
	// Each has no value by default, and then allows or does less.
	emptyMeansNone = []string{"cluster", "join", "allowed-hosts", "web-origin", "otlp-endpoint", "keyless"}
)

// checkVariableName rejects a variable that is meant for f, but would be ignored because its file has damaged its name.
func (a *app) checkVariableName(f *pflag.Flag) error {
	for _, variable := range a.env {
		name, _, _ := strings.Cut(variable, "=")
		meant := strings.TrimPrefix(strings.Trim(name, "\uFEFF \t"), "export ")
		if meant != name && meant == envName(f.Name) {
			return usagef("environment variable %+q would be ignored: name it %s, and save its file without a byte order mark",
				name, meant)
		}
	}
	return nil
}

// checkVariable rejects an empty or damaged value of the environment variable for f.
func (a *app) checkVariable(f *pflag.Flag, value string) error {
	if value == "" && !slices.Contains(canBeEmpty, f.Name) && !slices.Contains(emptyMeansNone, f.Name) {
		return usagef("environment variable %s is empty: provide a value, or unset it to run without --%s",
			envName(f.Name), f.Name)
	}
	if err := a.checkValue(f, value); err != nil {
		return usagef("invalid environment variable %s: %v", envName(f.Name), err)
	}
	return nil
}

// rejectEmpty rejects flags with empty values. These usually come from an unset shell variable, and
// could widen the scope of the command.
func rejectEmpty(cmd *cobra.Command) error {
	var firstErr error
	cmd.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		if slice, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(slice.GetSlice(), ",")
		}
		if value != "" || firstErr != nil || slices.Contains(canBeEmpty, f.Name) {
			return
		}
		advice := "provide a value"
		if f.Name == "endpoints" {
			advice = "provide at least one host:port"
		}
		isOptional := f.Annotations[cobra.BashCompOneRequiredFlag] == nil
		if isOptional {
			advice += " or omit it"
		}
		firstErr = usagef("--%s is empty (unset variable?): %s", f.Name, advice)
	})
	return firstErr
}
