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
)

var manDir = flag.String("man", "", "folder to write the man pages to")

// TestManPages checks that each command has a man page with all its flags, and that the pages
// of one commit are the same at any time. tools/release runs it with -man to write those of a
// release: only this package knows the commands, and the program needs no generator of pages.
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
	if err := doc.GenManTree(root, header, dir); err != nil {
		t.Fatal(err)
	}
	if lock := readText(t, filepath.Join(dir, "leasenode-lock.1")); !strings.Contains(lock, "\n  Windows      Not supported.\n") {
		t.Error("leasenode-lock.1 does not have the lines of its table as they are")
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

// keepTables marks the indented paragraphs of a description, so that their lines stay as they
// are: cobra takes a description for Markdown.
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
