// Package setting reads the LEASENODE_* variables for the CLI and the Go client, and recognizes the values that a file, a
// template or a script has damaged. Docker's --env-file keeps quotes, and systemd keeps a comment. Such a value would
// silently name another key, directory or cluster, or turn off a check. Nothing is repaired, because the user may mean it.
package setting

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Literal is the flag with which a user says that the values are meant as they are.
const Literal = "literal"

// Variable returns the environment variable for a flag.
func Variable(flag string) string {
	return "LEASENODE_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// Lookup returns the last value of name in env, which may be empty.
func Lookup(env []string, name string) (value string, isSet bool) {
	for _, pair := range slices.Backward(env) {
		if n, v, _ := strings.Cut(pair, "="); n == name {
			return v, true
		}
	}
	return "", false
}

// Read looks up the variable for a flag. If that is not set, it fails for one that was meant, but has a damaged name.
func Read(env []string, flag string) (value string, isSet bool, err error) {
	value, isSet = Lookup(env, Variable(flag))
	for _, pair := range env {
		name, _, _ := strings.Cut(pair, "=")
		if !isSet && strings.TrimPrefix(strings.Trim(name, "\uFEFF \t"), "export ") == Variable(flag) {
			return "", false, fmt.Errorf(
				"environment variable %+q would be ignored: name it %s, and save its file without a byte order mark", name, Variable(flag))
		}
	}
	return value, isSet, nil
}

// Kind is the use of a value. Each is checked more strictly than the one before.
type Kind int

const (
	// Text names nothing, and comes from no file.
	Text Kind = iota
	// Name is any other value.
	Name
	// NewPath is created if it does not exist, and would then get the data.
	NewPath
)

// Damage returns what is wrong with a value, as the rest of a sentence about it, or "".
func Damage(value string, kind Kind) string {
	const unexpanded = "has a variable or ~ that was not expanded: write its value"
	for _, d := range []struct {
		from             Kind
		pattern, problem string
	}{
		{Text, `\p{Cc}$`, "ends with a control character: if it comes from a file with CRLF line endings, convert that to LF"},
		{Name, `\x{FEFF}`, "has a byte order mark: save its file without one"},
		{Name, `^["'“‘]|/"[^/]*"(/|$)`, "has quotes, which files such as Docker's --env-file keep: remove them"},
		{Name, `\s#|^#\s`, "has a comment, which an environment file keeps: move that to a line of its own"},
		{Name, `^[\s\p{Zs}]|\p{Zs}$`, "begins or ends with white space: remove that"},
		{Name, `\$\{\w|\$\(\w+\)|^~/|(^|/)\$[A-Z_][A-Z0-9_]*(/|$)`, unexpanded},
		{NewPath, `\$[A-Za-z_]|^~`, unexpanded},
	} {
		if kind >= d.from && regexp.MustCompile(d.pattern).MatchString(value) {
			return d.problem
		}
	}
	return ""
}
