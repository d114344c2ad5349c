package main

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

var manDir = flag.String("man", "", "directory to write the man pages to")

// TestManPages checks that each command has a reproducible man page with all its flags.
// tools/release runs it with -man, which keeps the generator out of the binary.
func TestManPages(t *testing.T) {
	dir := *manDir
	if dir == "" {
		dir = t.TempDir()
		// cobra dates the pages by this variable, or by the clock.
		t.Setenv("SOURCE_DATE_EPOCH", "0")
	}
	root := (&app{output: newChoice("table", "json")}).rootCommand()
	root.InitDefaultCompletionCmd()
	header := &doc.GenManHeader{Section: "1", Source: "leasenode " + release, Manual: "leasenode"}
	eachCommand(root, func(cmd *cobra.Command) {
		cmd.DisableAutoGenTag = true
		cmd.Long = keepTables(cmd.Long)
	})
	require.NoError(t, doc.GenManTree(root, header, dir))
	if lock := readText(t, filepath.Join(dir, "leasenode-lock.1")); !strings.Contains(lock, "\n  Windows      Not supported.\n") {
		t.Error("leasenode-lock.1 does not preserve the lines of its table")
	}
	eachCommand(root, func(cmd *cobra.Command) {
		name := strings.ReplaceAll(cmd.CommandPath(), " ", "-") + ".1"
		page, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Error(err)
			return
		}
		if *manDir == "" && !strings.Contains(string(page), `"Jan 1970"`) {
			t.Errorf("%s is not dated by SOURCE_DATE_EPOCH", name)
		}
		cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden && !strings.Contains(string(page), `\fB--`+f.Name+`\fP`) {
				t.Errorf("%s does not have --%s", name, f.Name)
			}
		})
	})
}

// keepTables fences indented paragraphs to preserve their lines, because cobra treats descriptions
// as Markdown.
func keepTables(long string) string {
	paragraphs := strings.Split(long, "\n\n")
	for i, p := range paragraphs {
		if strings.HasPrefix(p, " ") {
			paragraphs[i] = "```\n" + p + "\n```"
		}
	}
	return strings.Join(paragraphs, "\n\n")
}

// eachCommand calls visit for cmd and each command below it that help shows.
func eachCommand(cmd *cobra.Command, visit func(*cobra.Command)) {
	visit(cmd)
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			eachCommand(sub, visit)
		}
	}
}
