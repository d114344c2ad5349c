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
)

func (a *app) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the nodes: leader, health, and whether they agree",
		Long: `Show the nodes of the cluster as seen by the first node that answers. If that node knows
no leader that serves, the command also asks the other endpoints, and prefers one that
does.

It works without a leader and while nodes are down. The digest is a checksum of the state
of a node; all nodes must have the same digest at the same index. The column DIGEST is of
the index in the line "state", which can be lower than APPLIED.

The line "latency" has the shortest ttl that a nearby holder keeps at the current commit
latency. "slow" names a slow disk or link, and "problem" says why a node is not ready.
"warning" names the ports that a node serves without TLS on a non-loopback address.

The line "restore" appears while a restore or its hold-off keeps the cluster from granting
leases. It does not affect the exit code.

Exit codes: 0 if a leader serves; 5 if none does, as during an election or while the
cluster is not initialized, with the result on standard output; 5 with an error if no node
answers.`,
		Example: `  leasenode status
  leasenode status -o json | jq -r .leader`,
		Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			return a.withCluster(func(c clusterClient) error {
				ctx, cancel := a.within(ctx, 0)
				defer cancel()
				view, err := a.askCluster(ctx, c)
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

type statusJSON struct {
	ClusterID   string            `json:"cluster_id"`
	Leader      string            `json:"leader"`
	Term        uint64            `json:"term"`
	Members     []memberJSON      `json:"members"`
	DigestIndex uint64            `json:"digest_index"`
	Digests     map[string]string `json:"digests"`
	NowMS       int64             `json:"now_ms"`
	Keys        uint64            `json:"keys"`
	// MaxKeys is null until the node knows it.
	MaxKeys *uint64 `json:"max_keys"`
	// EntryVersion is there when the node knows it.
	EntryVersion uint64 `json:"entry_version,omitempty"`
	// TestClock is there only if it is true.
	TestClock bool `json:"test_clock,omitempty"`
	// Restoring is there during a restore and its hold-off, HoldOffMS during the hold-off.
	Restoring bool  `json:"restoring,omitempty"`
	HoldOffMS int64 `json:"hold_off_ms,omitempty"`
	// CommitLatencyMS and SafeTTLMS are there when they are known, Slow if a disk or link is slow.
	CommitLatencyMS int64    `json:"commit_latency_ms,omitempty"`
	SafeTTLMS       int64    `json:"safe_ttl_ms,omitempty"`
	Slow            []string `json:"slow,omitempty"`
	// Awaited is there until the cluster is founded, and Differs while the settings of its
	// founders differ.
	Awaited []string `json:"missing_peers,omitempty"`
	Differs []string `json:"mismatches,omitempty"`
}

type memberJSON struct {
	ID           string `json:"id"`
	PeerAddr     string `json:"peer_addr"`
	APIAddr      string `json:"api_addr"`
	Role         string `json:"role"`
	Healthy      bool   `json:"healthy"`
	Problem      string `json:"problem,omitempty"`
	AppliedIndex uint64 `json:"applied_index"`
	Policy       string `json:"policy,omitempty"`
	Version      string `json:"version,omitempty"`

	Unauthenticated []string `json:"unauthenticated,omitempty"`
}

func statusOf(s client.Status) statusJSON {
	result := statusJSON{
		ClusterID: s.ClusterID, Leader: s.Leader, Term: s.Term, Members: []memberJSON{},
		DigestIndex: s.DigestIndex, Digests: map[string]string{}, NowMS: s.Now.Millis(), Awaited: s.MissingPeers,
		Differs: s.Mismatches, Keys: s.Keys, EntryVersion: s.EntryVersion, TestClock: s.TestClock,
		Restoring: s.Restoring, HoldOffMS: s.HoldOff.Milliseconds(),
		CommitLatencyMS: s.CommitLatency.Milliseconds(), SafeTTLMS: s.SafeTTL.Milliseconds(), Slow: s.Slow,
	}
	if s.MaxKeys > 0 {
		result.MaxKeys = &s.MaxKeys
	}
	for _, m := range s.Members {
		result.Members = append(result.Members, memberJSON{
			ID: m.ID, PeerAddr: m.PeerAddr, APIAddr: m.APIAddr, Problem: m.Problem,
			Role: m.Role, Healthy: m.Healthy, AppliedIndex: m.AppliedIndex, Policy: m.Policy, Version: m.Version,
			Unauthenticated: m.Unauthenticated,
		})
	}
	for id, digest := range s.Digests {
		result.Digests[id] = digest
	}
	return result
}

func printStatus(w io.Writer, v view) {
	s := v.Status
	about := [][]string{
		{"cluster", orDash(s.ClusterID)},
		{"leader", leaderText(v)},
		{"term", strconv.FormatUint(s.Term, 10)},
		{"state", digestsText(s)},
		{"keys", keysText(s)},
	}
	if s.EntryVersion > 0 {
		about = append(about, []string{"version", versionsText(s)})
	}
	if s.Restoring {
		about = append(about, []string{"restore", restoreText(s)})
	}
	if s.TestClock {
		about = append(about, []string{"clock", fmt.Sprintf("a test clock, which stands still at %d ms: leases protect nothing here", s.Now.Millis())})
	}
	for _, m := range s.Members {
		if len(m.Unauthenticated) > 0 {
			about = append(about, []string{"warning", fmt.Sprintf("%s accepts unauthenticated connections from the network (%s)", m.ID, strings.Join(m.Unauthenticated, ", "))})
		}
	}
	columns(w, append(about, conditionRows(s)...))
	fmt.Fprintln(w)
	rows := [][]string{{"NODE", "ROLE", "HEALTHY", "APPLIED", "DIGEST", "CLIENT ADDRESS", "PEER ADDRESS"}}
	for _, m := range s.Members {
		rows = append(rows, memberRow(s, m))
	}
	for _, p := range s.Pending {
		rows = append(rows, []string{p.ID, "pending", "-", "-", "-", orDash(p.APIAddr), p.PeerAddr})
	}
	columns(w, rows)
	if text := policiesText(s); text != "" {
		fmt.Fprintf(w, "\n%s\n", text)
	}
}

// restoreText says why a restored cluster rejects acquires.
func restoreText(s client.Status) string {
	if s.HoldOff == 0 {
		return `unfinished: no leases are granted; if "leasenode backup restore" was interrupted, repeat it`
	}
	return fmt.Sprintf(`hold-off: no leases are granted for another %s; see "leasenode backup end-hold-off --help"`, length(s.HoldOff))
}

// versionsText returns the versions of the programs, by member if they differ, and that of the log
// entries.
func versionsText(s client.Status) string {
	distinct := map[string]bool{}
	var each []string
	for _, m := range s.Members {
		if m.Version != "" {
			distinct[m.Version] = true
			each = append(each, m.ID+" "+m.Version)
		}
	}
	programs := strings.Join(each, ", ")
	if len(distinct) == 1 {
		programs = strings.Join(slices.Collect(maps.Keys(distinct)), "")
	}
	return fmt.Sprintf("%s; log entries of version %d", orDash(programs), s.EntryVersion)
}

// policiesText returns a warning if the members that answer have different policies.
func policiesText(s client.Status) string {
	distinct := map[string]bool{}
	var each []string
	for _, m := range s.Members {
		if hasAnswered(m) {
			distinct[m.Policy] = true
			each = append(each, m.ID+" "+orDash(m.Policy))
		}
	}
	if len(distinct) < 2 {
		return ""
	}
	return "the nodes have different policies (" + strings.Join(each, ", ") + "): a client may do at one what another refuses"
}

// leaderText names the leader, or says why there is none.
func leaderText(v view) string {
	all := len(v.Members)
	healthy, result := healthyMembers(v.Status), 0
	who := "the node that was asked"
	for _, m := range v.Members {
		if hasAnswered(m) {
			result++
		}
		if v.from != "" && m.APIAddr == v.from {
			who = m.ID
		}
	}
	switch {
	case len(v.MissingPeers) > 0:
		return "none yet: the cluster can be initialized when all its nodes have connected; " + awaitedText(v.Status)
	case awaitsInit(v.Status):
		return `none yet: the nodes have no data; if this is a new cluster, run "leasenode init"`
	case v.hasLeader():
		return v.Leader
	case v.leader().Problem != "":
		return v.Leader + ", which is not ready"
	case v.Leader != "" && hasAnswered(v.leader()):
		return fmt.Sprintf("%s, which does not serve: an election is in progress", v.Leader)
	case v.Leader != "" && result > all/2:
		return fmt.Sprintf("%s, which does not answer: if it has stopped, another node is elected", v.Leader)
	case healthy > all/2:
		return fmt.Sprintf("unknown: %s knows no leader, but %d of %d nodes do; ask one of those", who, healthy, all)
	case result > all/2:
		return fmt.Sprintf("none: %d of %d nodes answer; nothing can be granted until they elect one", result, all)
	default:
		return fmt.Sprintf("none: %d of %d nodes answer; nothing can be granted until a majority answers", result, all)
	}
}

// awaitsInit reports whether the asked node belongs to no cluster yet.
func awaitsInit(s client.Status) bool { return s.ClusterID == "" }

// awaitedText says what the founding of a cluster waits for. A node that the asked node awaits
// may run, and wait for others itself.
func awaitedText(s client.Status) string {
	var missing []string
	for _, m := range s.Members {
		if slices.Contains(s.MissingPeers, m.ID) && !hasAnswered(m) {
			missing = append(missing, m.ID)
		}
	}
	if len(s.Mismatches) > 0 {
		return "they have different settings: " + strings.Join(s.Mismatches, "; ") + "; start all with the same settings"
	}
	if len(missing) == 0 {
		return "all of them answer here: if this lasts, see the log of each"
	}
	return "waiting for " + strings.Join(missing, ", ")
}

// keysText returns the number of keys and its limit.
func keysText(s client.Status) string {
	if s.MaxKeys == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%d of at most %d", s.Keys, s.MaxKeys)
}

func memberRow(s client.Status, m client.Member) []string {
	role, applied := "-", "-"
	if hasAnswered(m) && !awaitsInit(s) {
		role, applied = orDash(m.Role), strconv.FormatUint(m.AppliedIndex, 10)
	}
	return []string{m.ID, role, healthText(s, m), applied, orDash(shortDigest(s.Digests[m.ID])), orDash(m.APIAddr), m.PeerAddr}
}

// shortDigest returns the start of a digest, which is enough for people.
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
			return fmt.Sprintf("1 of %d nodes has a digest at index %d: nothing to compare it with yet", len(s.Members), s.DigestIndex)
		}
		return fmt.Sprintf("%d of %d nodes compared at index %d: the same", len(s.Digests), len(s.Members), s.DigestIndex)
	default:
		return fmt.Sprintf("THE NODES DIFFER at index %d: see the digests", s.DigestIndex)
	}
}
