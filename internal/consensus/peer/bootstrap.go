package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// BootstrapView is the state of a bootstrap on one node, as it sends it to the others.
type BootstrapView struct {
	// List has the nodes of --cluster, itself included, as id=address, in order.
	List []string `json:"list,omitempty"`
	// Handshaken has the incarnations of the nodes that this node has exchanged handshakes with,
	// its own included, by id.
	Handshaken map[string]string `json:"handshaken,omitempty"`
	// Settings are the settings of the state from this node's flags or, if it belongs to a
	// cluster, those of the cluster's bootstrap.
	Settings fsm.Settings `json:"settings"`
	// Approval forwards an init request to the deciding node.
	Approval *Approval `json:"approval,omitempty"`
}

// bootstrapper exchanges handshakes with the other listed nodes until an operator initializes
// the cluster. That is possible only when each node has met every other one, all without data, with
// the same list, settings and incarnations. One node decides and stores the membership; the others
// then adopt it from a founder, and store it before they start raft.
//
// So the settings do not depend on the first leader. A node whose disk is wiped later has another
// incarnation. And even a majority of wiped nodes cannot bootstrap a second cluster while one
// founder still has its data: it answers with the existing membership.
type bootstrapper struct {
	identity *Identity
	list     map[string]string // id to address
	settings fsm.Settings      // from this node's flags
	logger   hclog.Logger
	changed  chan struct{} // one pending signal
	finished chan struct{} // closed when Bootstrap returns

	mu         sync.Mutex
	handshaken map[string]string
	views      map[string]BootstrapView
	// warnings has the last warning that was logged about each node.
	warnings map[string]string
	// mismatches has the difference of each node with another list or other settings. Such nodes
	// do not count as handshaken.
	mismatches map[string]string
	members    Membership   // empty until the bootstrap is done
	founded    fsm.Settings // the settings of the cluster, set with members
	fault      error        // why the bootstrap cannot succeed
}

// BootstrapConfig has what the nodes of a new cluster have to agree on.
type BootstrapConfig struct {
	// List has the addresses of all nodes, by id.
	List map[string]string
	// Settings are the bounds of the state, for the life of the cluster.
	Settings fsm.Settings
}

// bootstrapRetry is the interval between two rounds of handshakes during a bootstrap.
const bootstrapRetry = 200 * time.Millisecond

// Bootstrap waits until [Port.Init] is called on one of founders.List, which includes this node. It
// writes the membership and the settings to the identity, and returns the membership. While nodes
// are missing, or have another list or other settings, it logs that and retries until ctx ends:
// the operator may restart them with the right flags. If the cluster already exists with this
// node, its settings stay, whatever founders has. If the node has to join an existing cluster
// instead, the error is a [*ReplacedError].
func Bootstrap(ctx context.Context, port *Port, founders BootstrapConfig) (Membership, error) {
	f := newBootstrapper(port.cfg.Identity, founders, port.cfg.Logger)
	defer close(f.finished)
	port.mu.Lock()
	port.bootstrapping = f
	port.mu.Unlock()
	for logged := ""; ; {
		members, settings, err := f.outcome()
		if err != nil {
			port.mu.Lock()
			port.bootstrapping = nil
			port.mu.Unlock()
			return Membership{}, err
		}
		if members.Exists() {
			return members, f.identity.Join(members, settings)
		}
		f.dialAll(ctx, port)
		if waiting := f.waitingFor(); waiting != logged {
			f.logger.Info("the cluster is not initialized", "waiting_for", waiting)
			logged = waiting
		}
		select {
		case <-ctx.Done():
			return Membership{}, fmt.Errorf("initialize the cluster: waiting for %s: %w", f.withMismatches(f.waitingFor()), context.Cause(ctx))
		case <-f.changed:
		case <-time.After(bootstrapRetry):
		}
	}
}

func newBootstrapper(identity *Identity, founders BootstrapConfig, logger hclog.Logger) *bootstrapper {
	return &bootstrapper{
		identity: identity, list: founders.List, settings: founders.Settings, logger: logger, changed: make(chan struct{}, 1), finished: make(chan struct{}),
		handshaken: map[string]string{identity.ID: identity.Incarnation}, views: map[string]BootstrapView{},
		warnings: map[string]string{}, mismatches: map[string]string{},
	}
}

// dialAll exchanges handshakes with all other listed nodes. One that does not respond counts as
// missing again: it may come back with another data directory.
func (f *bootstrapper) dialAll(ctx context.Context, port *Port) {
	var dials sync.WaitGroup
	for id := range f.list {
		if id == f.identity.ID {
			continue
		}
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, port.handshakeTimeout())
			defer cancel()
			conn, _, err := port.dial(ctx, id, PurposeBootstrap)
			if err == nil {
				_ = conn.Close() // the handshake is all that was needed
				return
			}
			f.mu.Lock()
			delete(f.views, id)
			f.mu.Unlock()
			if _, rejected := errors.AsType[*RejectedError](err); rejected {
				f.warn(id, "a node refuses to found the cluster with this node", "error", err)
			}
		})
	}
	dials.Wait()
}

// receive handles the handshake of another node.
func (f *bootstrapper) receive(h Handshake) {
	if h.Bootstrap == nil && h.Membership == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.members.Exists() || f.fault != nil {
		return
	}
	switch {
	case h.Membership != nil:
		f.adoptLocked(h)
	case f.list[h.ID] == "":
		f.warnLocked(h.ID, "a node that is not in --cluster of this node tries to found a cluster with it")
	case !slices.Equal(h.Bootstrap.List, f.listed()):
		f.mismatchLocked(h.ID, f.describeList(h))
	case h.Bootstrap.Settings != f.settings:
		f.mismatchLocked(h.ID, f.describeSettings(h))
	default:
		delete(f.warnings, h.ID)
		delete(f.mismatches, h.ID)
		f.recordLocked(h)
		if h.Bootstrap.Approval != nil {
			f.decideLocked(*h.Bootstrap.Approval)
		}
	}
	if f.members.Exists() || f.fault != nil {
		f.signal()
	}
}

// recordLocked stores the view of a node with the same list and settings.
func (f *bootstrapper) recordLocked(h Handshake) {
	if f.handshaken[h.ID] != h.Incarnation {
		f.signal()
	}
	f.handshaken[h.ID] = h.Incarnation
	f.views[h.ID] = *h.Bootstrap
}

// signal makes the next round of handshakes start at once. It is called only if something has
// changed, so that nodes that cannot agree do not dial each other in a busy loop.
func (f *bootstrapper) signal() {
	wakeup.Signal(f.changed)
}

// warn logs a warning about a node, unless it is the same as the last one about it.
func (f *bootstrapper) warn(id, text string, details ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.warnLocked(id, text, details...)
}

func (f *bootstrapper) warnLocked(id, text string, details ...any) {
	warning := fmt.Sprint(append([]any{text}, details...)...)
	if f.warnings[id] == warning {
		return
	}
	f.warnings[id] = warning
	f.logger.Warn(text, append([]any{"node", id}, details...)...)
}

// adoptLocked handles the handshake of a member of an existing cluster. Only a founder adopts the
// membership, and only from a listed founder. Any other node that the cluster knows by name has to
// join it.
func (f *bootstrapper) adoptLocked(h Handshake) {
	members, founders := *h.Membership, InitialMembership(h.Membership.InitialMembers)
	own, listed := members.Members.Member(f.identity.ID)
	first, founder := members.InitialMembers.Member(f.identity.ID)
	fromFounder := f.list[h.ID] != "" && founders.Has(h.ID, h.Incarnation)
	switch {
	case h.Cluster != members.ClusterID():
		f.warnLocked(h.ID, "a peer sent the members of another cluster")
	case fromFounder && own.Incarnation == first.Incarnation && own.Incarnation == f.identity.Incarnation:
		if h.Bootstrap != nil { // otherwise the next round fetches the settings
			f.members, f.founded = members, h.Bootstrap.Settings
		}
	case listed || founder:
		f.fault = &ReplacedError{ID: f.identity.ID, Members: members}
	case f.list[h.ID] == "" || h.Bootstrap == nil:
		f.warnLocked(h.ID, "a member of an unrelated cluster dials this node", "cluster", h.Cluster)
	default:
		f.fault = fmt.Errorf("node %q is already in the cluster %s, which %q is not a member of: correct --cluster; to add this node to that cluster, start it with --join in place of --cluster; to found another cluster, use new data directories", h.ID, members.ClusterID(), f.identity.ID)
	}
}

// ReplacedError means that the cluster exists, and that its member of this node's name has, or
// had, another data directory, or that no founder can confirm this one. The node has to [Rejoin].
type ReplacedError struct {
	ID      string
	Members Membership
}

func (e *ReplacedError) Error() string {
	return fmt.Sprintf("the cluster %s knows another data directory of %q: restore that one or, if it is lost, replace the member (leasenode member replace %s)", e.Members.ClusterID(), e.ID, e.ID)
}

func (f *bootstrapper) newTable() Table {
	var table Table
	for id, addr := range f.list {
		table = append(table, Member{ID: id, Addr: addr, Incarnation: f.handshaken[id]})
	}
	sortTable(table)
	return table
}

func (f *bootstrapper) outcome() (Membership, fsm.Settings, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.members, f.founded, f.fault
}

func (f *bootstrapper) view() *BootstrapView {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &BootstrapView{List: f.listed(), Handshaken: maps.Clone(f.handshaken), Settings: f.settings}
}

func (f *bootstrapper) listed() []string {
	var items []string
	for id, addr := range f.list {
		items = append(items, id+"="+addr)
	}
	slices.Sort(items)
	return items
}

// missing returns the nodes that have not exchanged handshakes with all others yet.
func (f *bootstrapper) missing() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.missingLocked()
}

func (f *bootstrapper) missingLocked() []string {
	var ids []string
	for id := range f.list {
		if id != f.identity.ID && !maps.Equal(f.views[id].Handshaken, f.handshaken) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// waitingFor describes what the bootstrap needs next.
func (f *bootstrapper) waitingFor() string {
	return cmp.Or(strings.Join(f.missing(), ", "), "leasenode init")
}

func (f *bootstrapper) withMismatches(text string) string {
	return strings.Join(append([]string{text}, f.listMismatches()...), "; ")
}
