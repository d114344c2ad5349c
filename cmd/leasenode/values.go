package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/setting"
)

// This file rejects the values that are empty, or that package setting finds damaged.

// literalFlag turns off [app.checkValue].
const literalFlag = setting.Literal

// checkValue rejects a damaged value of a flag or, if f is nil, an argument.
func (a *app) checkValue(f *pflag.Flag, value string) error {
	if a.literal {
		return nil
	}
	if f != nil && isList(f) {
		value = strings.Join(address.Items(value), " ")
	}
	problem := setting.Damage(value, kindOf(f))
	if f != nil {
		value = address.Redact(value)
	}
	switch {
	case problem == "":
		return nil
	case f != nil && !takesNames(f):
		return fmt.Errorf("%q %s", value, problem)
	}
	return fmt.Errorf("%q %s; if you mean exactly this value, add --%s or set %s=true", value, problem, literalFlag, envName(literalFlag))
}

func kindOf(f *pflag.Flag) setting.Kind {
	switch {
	case f != nil && slices.Contains([]string{"attr", "by", "owner"}, f.Name):
		return setting.Text
	case f != nil && slices.Contains([]string{"data-dir", "sqlite", "sqlite-link"}, f.Name):
		return setting.NewPath
	}
	return setting.Name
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
