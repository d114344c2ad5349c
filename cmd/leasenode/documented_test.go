package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

var update = flag.Bool("update", false, "write docs/reference/cli.md again")

const flagsPage = "../../docs/reference/cli.md"

// meaning is the second column of a row. Its text alone does not make the page wrong.
var meaning = regexp.MustCompile("(?m)^(\\| `--[^|]*\\|) .* (\\| [^|]* \\| [^|]* \\|)$")

// TestFlagsAreThoseOfTheDocuments holds that docs/reference/cli.md has every flag of every command,
// with its default and its environment variable. With -update it writes the page.
func TestFlagsAreThoseOfTheDocuments(t *testing.T) {
	a := &app{output: newChoice("table", "json")}
	var page strings.Builder
	page.WriteString(`# Flags

Every flag, as ` + "`leasenode COMMAND --help`" + ` describes it. All commands take the flags of
` + "`leasenode`" + `. A flag with a name in the last column can come from that environment variable.
A flag that you type wins.

This page is generated: ` + "`go test ./cmd/leasenode -run TestFlagsAreThoseOfTheDocuments -update`" + `.
`)
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		if cmd.Hidden || cmd.Name() == "completion" {
			return
		}
		writeFlags(&page, cmd)
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(a.rootCommand())
	if *update {
		if err := os.WriteFile(flagsPage, []byte(page.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got := meaning.ReplaceAllString(readText(t, flagsPage), "$1 $2")
	want := meaning.ReplaceAllString(page.String(), "$1 $2")
	if got != want {
		t.Error("docs/reference/cli.md does not have the flags as they are: run this test with -update")
	}
}

// writeFlags writes a section of docs/reference/cli.md.
func writeFlags(page *strings.Builder, cmd *cobra.Command) {
	_, _ = fmt.Fprintf(page, "\n## %s\n", cmd.CommandPath())
	rows := ""
	cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" || f.Name == "version" {
			return
		}
		name := "`--" + f.Name + "`"
		if f.Shorthand != "" {
			name += ", `-" + f.Shorthand + "`"
		}
		usage, variable := f.Usage, ""
		if fromEnvironment(cmd, f.Name) {
			variable = "`" + envName(f.Name) + "`"
			usage = strings.TrimSuffix(usage, " [$"+envName(f.Name)+"]")
		}
		rows += fmt.Sprintf("| %s | %s | %s | %s |\n", name, strings.ReplaceAll(usage, "|", `\|`), defaultText(f), variable)
	})
	if rows == "" {
		rows = "No flags of its own.\n"
	} else {
		rows = "| flag | meaning | default | environment |\n| --- | --- | --- | --- |\n" + rows
	}
	page.WriteString("\n" + rows)
}

// defaultText returns the default of a flag for the page, empty if there is none.
func defaultText(f *pflag.Flag) string {
	switch f.DefValue {
	case "", "[]", "0", "0s", "false":
		return ""
	}
	return "`" + strings.Trim(f.DefValue, "[]") + "`"
}

// TestExitCodesAreThoseOfTheDocuments holds that a table of the documents has each exit
// code.
func TestExitCodesAreThoseOfTheDocuments(t *testing.T) {
	constant := regexp.MustCompile(`(?m)^\s+[eE]xit[A-Z]\w*\s*= (\d+)`)
	for source, page := range map[string]string{
		"errors.go":                       "operations.md",
		"../../internal/app/node/exit.go": "operations.md",
		"internal/lockrun/command.go":     "lock.md",
	} {
		found := constant.FindAllStringSubmatch(readText(t, source), -1)
		if len(found) == 0 {
			t.Errorf("no exit codes in %s", source)
		}
		text := readText(t, filepath.Join("../../docs", page))
		for _, code := range found {
			if !regexp.MustCompile(`(?m)^\|[^|]*\b` + code[1] + `\b[^|]*\|`).MatchString(text) {
				t.Errorf("exit code %s of %s is not in a table of docs/%s", code[1], source, page)
			}
		}
	}
}

// TestFieldsAreThoseOfTheDocuments holds that docs/operations/deployment.md names each field that
// -o json prints.
func TestFieldsAreThoseOfTheDocuments(t *testing.T) {
	documented := map[string]bool{}
	for _, word := range regexp.MustCompile("[`{,.\"](\\w+)").FindAllStringSubmatch(readText(t, "../../docs/operations/deployment.md"), -1) {
		documented[word[1]] = true
	}
	sources, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	sources = append(sources, "../../internal/app/inspect/result.go")
	seen := 0
	for _, source := range sources {
		if strings.HasSuffix(source, "_test.go") {
			continue
		}
		for _, field := range regexp.MustCompile(`json:"(\w+)`).FindAllStringSubmatch(readText(t, source), -1) {
			seen++
			name := field[1]
			if !documented[name] {
				t.Errorf("field %s of %s is not in docs/operations/deployment.md", name, source)
			}
		}
	}
	if seen < 100 {
		t.Errorf("only %d fields found: the search is wrong", seen)
	}
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
