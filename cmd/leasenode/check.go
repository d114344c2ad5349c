package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/inspect"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/node"
)

// Package inspect does the work of "leasenode check", and this file prints its result.
//
// For each data directory, the result describes the node's identity file, its Raft vote, log and snapshots, and
// the state that they add up to. A part is nil if it is missing or could not be read. Nodes are compared by
// "digest", which is a checksum of the state at a log index.

func (a *app) checkCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "check DIR...",
		Short: "Verify the data directories of stopped nodes",
		Long: `Check the data directory of a stopped node for corruption, and show its identity, vote,
log, snapshots and state. DIR may also contain several data directories, like that of
"leasenode dev". Multiple nodes are compared at their latest common log entry.

DIR is locked but not modified; the state is rebuilt in $TMPDIR. It may include
uncommitted entries, and lack entries that were committed without this node.

See docs/reference/cli.md for the fields of -o json.

Exit codes: 0 no problems found (the last line says if a node was not compared);
13 corrupt or diverged data; 1 the directory is in use, unreadable, not a data directory,
or requires a newer leasenode; 2 usage error.`,
		Example: `  leasenode check /var/lib/leasenode
  leasenode check leasenode-data
  leasenode check n1-copy n2-copy n3-copy -o json | jq '.problems[].message'`,
		Args:              arguments{what: "DIR", min: 1}.check,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs),
		RunE:              a.action(a.check),
	}
}

func (a *app) check(ctx context.Context, args []string) error {
	result, err := inspectPaths(ctx, args)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w: run this as the user that runs the node", err)
	}
	if err != nil {
		return err
	}
	if err := a.show(result, func(w io.Writer) { printCheck(w, result) }); err != nil {
		return err
	}
	return checkError(result)
}

// checkError returns a silent error with the exit code, nil if there are no problems.
func checkError(result inspect.Result) error {
	switch {
	case result.OK:
		return nil
	case result.HasCorruption():
		return &exitError{code: node.ExitCorrupt}
	default:
		return &exitError{code: exitFailed}
	}
}

func printCheck(w io.Writer, result inspect.Result) {
	for _, n := range result.Nodes {
		writeColumns(w, nodeRows(n))
		fmt.Fprintln(w)
		if len(n.Snapshots) > 0 {
			writeColumns(w, snapshotRows(n.Snapshots))
			fmt.Fprintln(w)
		}
	}
	if result.Comparison != nil {
		writeColumns(w, comparisonRows(result.Comparison))
		fmt.Fprintln(w)
	}
	if result.OK {
		fmt.Fprintln(w, intactText(result.Comparison))
		return
	}
	for _, p := range result.Problems {
		fmt.Fprintf(w, "%s: %s\n", strings.ToUpper(p.Kind), p.Message)
	}
}

// intactText summarizes a check that found no problems.
func intactText(c *inspect.Comparison) string {
	switch {
	case c == nil || len(c.NotCompared) == 0:
		return "no problems found"
	case len(c.Digests) == 0:
		return "each directory is intact, but nothing could be compared"
	default:
		return "each directory is intact, but not all could be compared"
	}
}

// nodeRows returns a label and a value for each part of a data directory.
func nodeRows(n inspect.NodeReport) [][]string {
	rows := [][]string{{"directory", quote.Cell(n.Dir)}}
	if n.Identity == nil {
		rows = append(rows, []string{"node", "unknown"})
	} else {
		// The incarnation is the unique ID of the directory, and the start count says how often a node has started
		// on it.
		text := fmt.Sprintf("%s, incarnation %s, start %d", n.ID, n.Identity.Incarnation, n.Identity.StartCount)
		rows = append(rows, []string{"node", text})
		rows = append(rows, bootstrapRows(n.Identity)...)
	}
	if n.Log != nil || n.Identity == nil {
		rows = append(rows, []string{"vote", voteText(n.Vote)})
	}

	log := "none"
	if n.Log != nil {
		log = logText(*n.Log)
	}
	return append(rows,
		[]string{"log", log},
		[]string{"snapshots", snapshotsText(n)},
		[]string{"state", stateText(n.State)},
	)
}

func voteText(v *inspect.Vote) string {
	switch {
	case v == nil:
		return "unknown"
	case v.VotedFor == "":
		return fmt.Sprintf("term %d, no vote yet", v.Term)
	default:
		return fmt.Sprintf("term %d; last vote in term %d for %s", v.Term, v.VotedInTerm, v.VotedFor)
	}
}

// bootstrapRows describes the cluster that a node belongs to, as its identity file records it.
func bootstrapRows(i *inspect.IdentityReport) [][]string {
	if i.ClusterID == "" {
		return [][]string{{"cluster", "not bootstrapped"}}
	}
	var initial, seen []string
	for _, f := range i.InitialMembers {
		initial = append(initial, f.ID+" "+f.PeerAddr)
	}
	for _, s := range i.SeenPeers {
		seen = append(seen, fmt.Sprintf("%s start %d", s.ID, s.StartCount))
	}
	return [][]string{
		{"cluster", i.ClusterID},
		{"initial members", strings.Join(initial, ", ")},
		{"peers seen", orDash(strings.Join(seen, ", "))},
	}
}

func logText(l inspect.LogReport) string {
	switch {
	case l.OK && l.LastIndex == 0:
		return "empty"
	case l.OK:
		return fmt.Sprintf("entries %d to %d", l.FirstIndex, l.LastIndex)
	case l.LastIndex == 0:
		return "CORRUPT: unknown range"
	case l.VerifiedIndex == 0:
		return fmt.Sprintf("CORRUPT: entries %d to %d, none intact", l.FirstIndex, l.LastIndex)
	default:
		return fmt.Sprintf("CORRUPT: entries %d to %d, intact up to %d", l.FirstIndex, l.LastIndex, l.VerifiedIndex)
	}
}

func snapshotsText(n inspect.NodeReport) string {
	text := strconv.Itoa(len(n.Snapshots))
	if len(n.UnfinishedSnapshots) > 0 {
		text += fmt.Sprintf(", plus %d incomplete (harmless)", len(n.UnfinishedSnapshots))
	}
	return text
}

func snapshotRows(snapshots []inspect.SnapshotReport) [][]string {
	rows := [][]string{{"SNAPSHOT INDEX", "TERM", "BYTES", "CREATED", "USABLE"}}
	for _, s := range snapshots {
		usable := "yes"
		if !s.Usable {
			usable = "NO"
		}
		rows = append(rows, []string{
			strconv.FormatUint(s.Index, 10),
			strconv.FormatUint(s.Term, 10),
			strconv.FormatInt(s.Bytes, 10),
			s.Created.Format(time.RFC3339),
			usable,
		})
	}
	return rows
}

func stateText(s *inspect.StateReport) string {
	if s == nil {
		return "cannot be rebuilt"
	}
	source := "from the log alone"
	if s.SnapshotIndex > 0 {
		source = fmt.Sprintf("from the snapshot up to %d and the log after it", s.SnapshotIndex)
	}
	text := fmt.Sprintf("%d keys, %d held, %d sessions, ", s.Keys, s.Held, s.Sessions)
	text += fmt.Sprintf("highest epoch %d, base epoch %d; ", s.HighestEpoch, s.BaseEpoch)
	text += fmt.Sprintf("digest %s at index %d; ", shortDigest(s.Digest), s.DigestIndex)
	text += fmt.Sprintf("%s, up to entry %d", source, s.AppliedIndex)
	if !s.Complete {
		return text + ", INCOMPLETE"
	}
	return text + " (may include uncommitted entries)"
}

func comparisonRows(c *inspect.Comparison) [][]string {
	rows := [][]string{{"compared", "nothing could be compared"}}
	if len(c.Digests) > 0 {
		outcome := "consistent"
		if len(c.Diverged) > 0 {
			outcome = "DIVERGED"
		}
		text := fmt.Sprintf("%d nodes at their latest common log entry %d: %s", len(c.Digests), c.Index, outcome)
		rows = [][]string{{"compared", text}}
	}
	for _, id := range slices.Sorted(maps.Keys(c.Digests)) {
		rows = append(rows, []string{"", id, shortDigest(c.Digests[id])})
	}
	for _, n := range c.NotCompared {
		rows = append(rows, []string{"", n.ID, "not compared: " + n.Reason})
	}
	return rows
}

// inspectPaths checks the data directories at or in paths.
//
// The directory of a dev cluster has a file that lists its nodes. That list takes precedence over the directories
// that are found, so that a node whose directory is missing is reported.
func inspectPaths(ctx context.Context, paths []string) (inspect.Result, error) {
	var dirs []string
	for _, path := range paths {
		found, err := inspect.FindDirs(path)
		if err != nil {
			return inspect.Result{}, err
		}
		nodes, err := devcluster.NodeDirs(path)
		if err != nil {
			return inspect.Result{}, err
		}
		if nodes == nil { // path is not a dev cluster
			nodes = found
		}
		dirs = append(dirs, nodes...)
	}
	return inspect.Dirs(ctx, dirs)
}
