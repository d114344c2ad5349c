package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
)

// release is the version of this source. Between releases, it is the next one with "-dev", so that status tells a node
// that was built from it from a released one.
const release = "0.2.0-dev"

// These variables describe the commit that was built, and are set only by -ldflags -X. treeState is
// "modified" for a dirty working tree. If they are empty, Go's build information is used.
var commit, commitDate, treeState string

// modified is a value of treeState.
const modified = "modified"

// versionJSON is the output of version. Commit and CommitDate are empty for a build without a
// repository.
type versionJSON struct {
	Version string `json:"version"`
	Commit  string `json:"commit"`
	// CommitDate is in RFC 3339 format and UTC. There is no build date, so builds are reproducible.
	CommitDate string `json:"commit_date"`
	Modified   bool   `json:"modified"`
	// Module is the version that "go install" has fetched, or empty.
	Module string `json:"module"`
	Go     string `json:"go"`
}

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print version information",
		Long: `Print the version, commit, commit date (UTC) and Go version. "with changes" marks a build
from a modified working tree.`,
		Example: `  leasenode version -o json`,
		Args:    noArguments,
		RunE: a.action(func(context.Context, []string) error {
			v := buildVersion()
			return a.show(v, func(w io.Writer) {
				fmt.Fprintln(w, v.text())
			})
		}),
	}
}

func (v versionJSON) text() string {
	return fmt.Sprintf("leasenode %s (%s, %s)", v.Version, v.source(), v.Go)
}

// forStatus returns the version that a node reports. All builds between two releases have the same number, so theirs
// also names the commit, as in 0.2.0-dev+1a2b3c4d.
func (v versionJSON) forStatus() string {
	if !strings.HasSuffix(v.Version, "-dev") {
		return v.Version
	}
	revision := v.Commit
	if i := strings.LastIndex(v.Module, "-"); i >= 0 { // a pseudo-version ends with the commit
		revision = v.Module[i+1:]
	}
	text := fmt.Sprintf("%s+%.8s", v.Version, cmp.Or(revision, "unknown"))
	if v.Modified {
		text += "." + modified
	}
	return text
}

// source describes what the binary was built from.
func (v versionJSON) source() string {
	switch {
	case v.Commit == "" && v.Module == "":
		return "commit unknown: built without git"
	case v.Commit == "":
		return "module " + v.Module
	case v.Modified:
		return fmt.Sprintf("commit %s with changes, %s", v.Commit, orDash(v.CommitDate))
	default:
		return fmt.Sprintf("commit %s, %s", v.Commit, orDash(v.CommitDate))
	}
}

// buildVersion returns the version of this binary.
func buildVersion() versionJSON {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	return versionOf(info)
}

// versionOf derives the version from info. Linker variables take precedence.
func versionOf(info *debug.BuildInfo) versionJSON {
	v := versionJSON{
		Version:    release,
		Commit:     commit,
		CommitDate: commitDate,
		Modified:   treeState == modified,
		Go:         info.GoVersion,
	}
	if v.Commit != "" {
		return v
	}

	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			v.Commit = s.Value
		case "vcs.time":
			v.CommitDate = s.Value
		case "vcs.modified":
			v.Modified = s.Value == "true"
		}
	}
	if v.Commit == "" && strings.HasPrefix(info.Main.Version, "v") {
		v.Module = info.Main.Version
	}
	return v
}
