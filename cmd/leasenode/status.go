package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// This file prints a "view", which is the cluster's status as one node reports it. view.go chooses that node.
//
// A member is "reachable" if it has responded to that node, and "healthy" if it can also serve requests and is not
// lagging. A "pending" node is waiting to be added. "Bootstrap" is the creation of the cluster by "leasenode
// init". A "hold-off" is the time after a restore in which nothing is granted, so that old leases can expire.

func (a *app) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the leader, node health and consistency",
		Long: `Show cluster status, preferably from a node that knows a healthy leader. The command also
works without a leader or quorum.

  quorum   what to do if too few voters are reachable
  state    whether the nodes have the same state checksum (DIGEST) at a common index,
           which can be lower than APPLIED
  latency  commit latency, and the shortest TTL that a nearby holder can renew
  slow     a slow disk or network link
  problem  why a node is not ready, or that its new peer address is not recorded yet
  warning  non-loopback ports that are served without TLS
  restore  a restore or hold-off is blocking grants; does not affect the exit code

Exit codes: 0 the leader is healthy; 5 no leader is healthy (the status is still printed) or
no node responds.`,
		Example: `  leasenode status
  leasenode status -o json | jq -r .leader`,
		Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			return a.withCluster(func(c clusterClient) error {
				ctx, cancel := a.withTimeout(ctx)
				defer cancel()
				view, err := a.queryCluster(ctx, c)
				if err != nil {
					return &readError{err}
				}
				if err := a.show(statusOf(view.Status), func(w io.Writer) { printStatus(w, view) }); err != nil {
					return err
				}
				if !view.hasLeader() {
					return &exitError{code: exitUnavailable}
				}
				return nil
			})
		}),
	}
}

// printStatus prints a table about the whole cluster, and then one with a row for each node.
func printStatus(w io.Writer, v view) {
	s := v.Status
	summary := [][]string{
		{"cluster", orDash(s.ClusterID)},
		{"leader", leaderText(v)},
		{"term", strconv.FormatUint(s.Term, 10)},
		{"state", digestsText(s)},
		{"keys", keysText(s)},
		{"sessions", strconv.FormatUint(s.Sessions, 10)},
	}
	if lacksQuorum(v) {
		text := "start the nodes that are down; if a majority have lost their data, " + peer.QuorumLossAdvice
		summary = slices.Insert(summary, 2, []string{"quorum", text})
	}
	if s.EntryVersion > 0 {
		summary = append(summary, []string{"version", versionsText(s)})
	}
	if s.Restoring {
		summary = append(summary, []string{"restore", restoreText(s)})
	}
	if s.TestClock {
		text := fmt.Sprintf("test clock, paused at %d ms; not safe for production", s.Now.Millis())
		summary = append(summary, []string{"clock", text})
	}

	for _, m := range s.Members {
		if len(m.Unauthenticated) > 0 {
			ports := strings.Join(m.Unauthenticated, ", ")
			text := fmt.Sprintf("%s accepts unauthenticated connections from the network (%s)", m.ID, ports)
			summary = append(summary, []string{"warning", text})
		}
	}
	writeColumns(w, append(summary, conditionRows(s)...))
	fmt.Fprintln(w)
	rows := [][]string{{"NODE", "ROLE", "HEALTHY", "APPLIED", "DIGEST", "CLIENT ADDRESS", "PEER ADDRESS"}}
	for _, m := range s.Members {
		rows = append(rows, memberRow(s, m))
	}
	for _, p := range s.Pending {
		rows = append(rows, []string{p.ID, "pending", "-", "-", "-", orDash(p.APIAddr), p.PeerAddr})
	}
	writeColumns(w, withPriorities(rows, s.Members))
	if text := policiesText(s); text != "" {
		fmt.Fprintf(w, "\n%s\n", text)
	}
}

// withPriorities adds a column to a table of nodes if any member has a priority. The rows are the heading, the members
// and the pending nodes.
func withPriorities(rows [][]string, members []client.Member) [][]string {
	if !slices.ContainsFunc(members, func(m client.Member) bool { return m.Priority > 0 }) {
		return rows
	}
	rows[0] = append(rows[0], "PRIORITY")
	for i, row := range rows[1:] {
		priority := "-"
		if i < len(members) && isReachable(members[i]) {
			priority = strconv.Itoa(members[i].Priority)
		}
		rows[i+1] = append(row, priority)
	}
	return rows
}

// restoreText says why a restored cluster rejects acquires.
func restoreText(s client.Status) string {
	if awaitsRestore(s) {
		return `incomplete: no leases are granted; if the restore was interrupted, rerun it`
	}
	return fmt.Sprintf(`hold-off: no leases are granted for another %s; see "leasenode backup end-hold-off --help"`,
		roundedDuration(s.HoldOff))
}

// versionsText returns the version of the members' binaries, or each member's if they differ, and the version of
// the format in which the cluster writes its log.
func versionsText(s client.Status) string {
	distinct := map[string]bool{}
	var each []string
	for _, m := range s.Members {
		if m.Version != "" {
			distinct[m.Version] = true
			each = append(each, m.ID+" "+m.Version)
		}
	}
	binaries := strings.Join(each, ", ")
	if len(distinct) == 1 {
		binaries = slices.Collect(maps.Keys(distinct))[0]
	}
	return fmt.Sprintf("%s; log entry version %d", orDash(binaries), s.EntryVersion)
}

// policiesText returns a warning if reachable members have different policies.
func policiesText(s client.Status) string {
	distinct := map[string]bool{}
	var each []string
	for _, m := range s.Members {
		if isReachable(m) {
			distinct[m.Policy] = true
			each = append(each, m.ID+" "+orDash(m.Policy))
		}
	}
	if len(distinct) < 2 || awaitsInit(s) { // before init, a node knows only its own policy
		return ""
	}
	return "the nodes have different policies (" + strings.Join(each, ", ") + "): " +
		"a request may be allowed by one node and denied by another"
}

// leaderText names the leader, or says why there is none.
func leaderText(v view) string {
	voters := countVoters(v.Members)
	quorum := voters.all/2 + 1
	queriedNode := "the queried node"
	for _, m := range v.Members {
		if v.from != "" && m.APIAddr == v.from {
			queriedNode = m.ID
		}
	}

	switch {
	case len(v.MissingPeers) > 0:
		return "none yet: all initial members must connect before init; " + bootstrapText(v.Status)
	case awaitsInit(v.Status):
		return `none yet: the nodes have no data; if this is a new cluster, run "leasenode init"; ` +
			`if it replaces a lost one, whose holders may still run, restore it instead (see "leasenode init --help")`
	case v.hasLeader(): // and that leader is healthy
		return v.Leader
	case v.leader().Problem != "":
		return v.Leader + ", which is not ready"
	case v.Leader != "" && isReachable(v.leader()):
		return fmt.Sprintf("%s (not serving): an election is in progress", v.Leader)
	case v.Leader != "" && voters.reachable >= quorum:
		return fmt.Sprintf("%s (not responding): if it is down, a new leader will be elected", v.Leader)
	case voters.healthy >= quorum: // a healthy member knows a leader
		return fmt.Sprintf("unknown: %s knows no leader, but %d of %d voters do; query one of those",
			queriedNode, voters.healthy, voters.all)
	case voters.reachable >= quorum:
		return fmt.Sprintf("none: %d of %d voters reachable; no leases are granted until they elect a leader",
			voters.reachable, voters.all)
	default:
		return fmt.Sprintf("none: %d of %d voters reachable; no leases are granted without a quorum",
			voters.reachable, voters.all)
	}
}

// lacksQuorum reports whether the cluster exists, and too few of its voters are reachable to elect a leader.
func lacksQuorum(v view) bool {
	voters := countVoters(v.Members)
	return !awaitsInit(v.Status) && !v.hasLeader() && voters.reachable <= voters.all/2
}

// awaitsInit reports whether the queried node has not been bootstrapped.
func awaitsInit(s client.Status) bool { return s.ClusterID == "" }

// bootstrapText explains what blocks bootstrap. s.MissingPeers can include nodes that are running, but are
// themselves waiting for another. So it names only those that are unreachable.
func bootstrapText(s client.Status) string {
	var missing []string
	for _, m := range s.Members {
		if slices.Contains(s.MissingPeers, m.ID) && !isReachable(m) {
			missing = append(missing, m.ID)
		}
	}
	if len(s.Mismatches) > 0 {
		return "configuration mismatch: " + strings.Join(s.Mismatches, "; ") + "; start all nodes with the same settings"
	}
	if len(missing) == 0 {
		return "all are reachable from here; if this persists, check their logs"
	}
	return "waiting for " + strings.Join(missing, ", ")
}

// keysText returns the number of keys and its limit.
func keysText(s client.Status) string {
	if !hasAppliedFirstEntry(s) {
		return "unknown"
	}
	return fmt.Sprintf("%d of at most %d", s.Keys, s.MaxKeys)
}

func memberRow(s client.Status, m client.Member) []string {
	role, applied := "-", "-"
	if isReachable(m) && !awaitsInit(s) {
		role = orDash(m.Role)
		applied = strconv.FormatUint(m.AppliedIndex, 10)
	}
	return []string{
		m.ID,
		role,
		healthText(s, m),
		applied,
		orDash(shortDigest(s.Digests[m.ID])),
		orDash(m.APIAddr),
		m.PeerAddr,
	}
}

// shortDigest abbreviates a digest for display.
func shortDigest(digest string) string { return digest[:min(len(digest), 12)] }

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// digestsText says whether the nodes have the same state.
func digestsText(s client.Status) string {
	distinct := map[string]bool{}
	for _, digest := range s.Digests {
		distinct[digest] = true
	}
	switch len(distinct) {
	case 0:
		return "no digests to compare"
	case 1:
		if len(s.Digests) == 1 && len(s.Members) > 1 {
			return fmt.Sprintf("1 of %d nodes has a digest at index %d: nothing to compare it with yet",
				len(s.Members), s.DigestIndex)
		}
		return fmt.Sprintf("%d of %d nodes compared at index %d: consistent",
			len(s.Digests), len(s.Members), s.DigestIndex)
	default:
		return fmt.Sprintf("DIVERGED at index %d: compare the digests below", s.DigestIndex)
	}
}
