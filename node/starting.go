package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// starting stands in for raft and the state machine until they have started, which on a new node takes until an
// operator initializes the cluster or adds the node. The API servers already run during that time.
//
// It reports what the node is waiting for, which "leasenode status" shows. All other methods are stubs that return
// a zero value or [lease.ErrUnavailable].
type starting struct {
	id             string
	identity       *peer.Identity
	port           *peer.Port
	initialMembers []Peer
	joining        func() bool // reports whether the node waits to be added to an existing cluster
}

var (
	_ api.Consensus = starting{}
	_ api.State     = starting{}
)

// unavailable returns an error that says what the node is waiting for.
func (s starting) unavailable() error {
	if s.joining() {
		return fmt.Errorf("node %q %s: %w", s.id, s.joinStatus(), lease.ErrUnavailable)
	}
	if missing := s.port.MissingPeers(); len(missing) > 0 {
		return fmt.Errorf("%w: node %q is waiting for %s: %w",
			wire.ErrUninitialized, s.id, strings.Join(missing, ", "), lease.ErrUnavailable)
	}
	if s.identity.ClusterID() == "" {
		return fmt.Errorf(`%w: node %q is waiting for "leasenode init", or for a restore if it replaces a lost cluster: %w`,
			wire.ErrUninitialized, s.id, lease.ErrUnavailable)
	}
	return fmt.Errorf("node %q is starting: %w", s.id, lease.ErrUnavailable)
}

// joinStatus describes what a joining node is waiting for.
func (s starting) joinStatus() string {
	return fmt.Sprintf("is waiting to be added to its cluster (leasenode member add %s, "+
		"or member replace if that ID is already a member)",
		s.id)
}

// Members returns the initial members, but only while the node waits for init.
func (s starting) Members() []api.Member {
	if s.joining() || s.identity.ClusterID() != "" {
		return nil
	}
	var members []api.Member
	for _, p := range s.initialMembers {
		members = append(members, api.Member{ID: p.ID, PeerAddr: p.Addr, Role: api.RoleVoter})
	}
	return members
}

// MissingPeers returns the initial members that have not connected yet.
func (s starting) MissingPeers() []string { return s.port.MissingPeers() }

// Mismatches returns what else prevents an init: flags that differ between the nodes, or that this node is joining
// an existing cluster. For a member, it returns the reports of a rollback that keep it from voting.
func (s starting) Mismatches() []string {
	if s.joining() {
		return []string{"it " + s.joinStatus()}
	}
	return append(s.port.Mismatches(), s.port.AwaitedWitnesses()...)
}

func (s starting) Pending() []api.PendingNode  { return nil }
func (s starting) Settings() map[string]uint64 { return nil }

func (s starting) ChangeSettings(context.Context, map[string]uint64) (map[string]uint64, error) {
	return nil, s.unavailable()
}

func (s starting) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, s.unavailable()
}

func (s starting) ChangeMember(context.Context, lease.MemberChange) error { return s.unavailable() }

func (s starting) Propose(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
	return nil, s.unavailable()
}

func (s starting) Wait(context.Context, protocol.Poll) (lease.Result, error) {
	return lease.Result{}, s.unavailable()
}

func (s starting) ReleaseTo(context.Context, protocol.Mutation, string) (lease.Result, error) {
	return lease.Result{}, s.unavailable()
}

func (s starting) Waiters(lease.WaitersRequest) (lease.WaitersPage, error) {
	return lease.WaitersPage{}, s.unavailable()
}

func (s starting) CountRequest(context.Context)            {}
func (s starting) ConfirmLeadership(context.Context) error { return s.unavailable() }
func (s starting) Tick(context.Context) error              { return s.unavailable() }
func (s starting) Reading() (lease.Instant, bool)          { return 0, false }
func (s starting) IsLeader() bool                          { return false }
func (s starting) Leader() api.Leader                      { return api.Leader{} }
func (s starting) Term() uint64                            { return 0 }
func (s starting) ClusterID() string                       { return "" }

func (s starting) Get(string) (query.View, error) { return query.View{}, s.unavailable() }

func (s starting) List(query.List) (query.ListView, error) {
	return query.ListView{}, s.unavailable()
}

func (s starting) History(query.History) (query.HistoryView, error) {
	return query.HistoryView{}, s.unavailable()
}

func (s starting) DryRun(protocol.Mutation) (protocol.Outcome, error) {
	return protocol.Outcome{}, s.unavailable()
}

func (s starting) Session(lease.SessionID) (lease.Session, bool) { return lease.Session{}, false }

func (s starting) Sessions(lease.SessionsRequest) (lease.SessionsPage, error) {
	return lease.SessionsPage{}, s.unavailable()
}

func (s starting) Detached(lease.SessionResult) ([]string, error) { return nil, s.unavailable() }

func (s starting) Unacknowledged(lease.SessionID, uint64) uint64 { return 0 }

func (s starting) NextAttached(lease.SessionID, string) (string, bool, error) {
	return "", false, s.unavailable()
}

func (s starting) Clock() (now, latestEnd lease.Instant) { return 0, 0 }
func (s starting) AppliedIndex() uint64                  { return 0 }
func (s starting) RestoredFrom(string) bool              { return false }
func (s starting) Keys() uint64                          { return 0 }
func (s starting) Restoring() (time.Duration, bool)      { return 0, false }
func (s starting) LiveSessions() int                     { return 0 }
func (s starting) MaxKeys() uint64                       { return 0 }
func (s starting) Digests() []query.Digest               { return nil }
func (s starting) EventLog() api.EventLog                { return nil }
