package peer

import (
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
	"github.com/leasenode/leasenode/internal/wakeup"
)

// BootstrapView is the state of a bootstrap on one node, as it sends it to the others.
type BootstrapView struct {
	// List has the nodes of --cluster, itself included, as id=address, in order.
	List []string `json:"list,omitempty"`
	// Handshaken has the incarnations of the nodes that this node has exchanged handshakes with,
	// its own included, by id.
	Handshaken map[string]string `json:"met,omitempty"`
	// Settings are the settings of the state from this node's flags or, if it belongs to a
	// cluster, those of the cluster's bootstrap.
	Settings fsm.Settings `json:"settings"`
}

// bootstrapper bootstraps a cluster together with those of the other listed nodes. It is done
// only when each node has exchanged handshakes with every other one, all without data, with the
// same list, settings and incarnations. Each node then writes the member table and the
// settings, and only then starts raft.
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

// Bootstrap bootstraps a cluster with the nodes in founders.List, of which this node is one. It
// writes the membership and the settings to the identity, and returns the membership. While nodes
// are missing, or have another list or other settings, it logs that and retries until ctx ends:
// the operator may restart them with the right flags. If the cluster already exists with this
// node, its settings stay, whatever founders has. If the cluster knows another data directory of
// this node's name, the error is a [*ReplacedError].
func Bootstrap(ctx context.Context, port *Port, founders BootstrapConfig) (Membership, error) {
	f := newBootstrapper(port.cfg.Identity, founders, port.cfg.Logger)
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
		if waiting := strings.Join(f.missing(), ", "); waiting != logged && waiting != "" {
			f.logger.Info("the cluster is not founded yet", "waiting_for", waiting)
			logged = waiting
		}
		select {
		case <-ctx.Done():
			return Membership{}, fmt.Errorf("found the cluster: waiting for %s: %w", strings.Join(append(f.missing(), f.listMismatches()...), "; "), context.Cause(ctx))
		case <-f.changed:
		case <-time.After(bootstrapRetry):
		}
	}
}

func newBootstrapper(identity *Identity, founders BootstrapConfig, logger hclog.Logger) *bootstrapper {
	return &bootstrapper{
		identity: identity, list: founders.List, settings: founders.Settings, logger: logger, changed: make(chan struct{}, 1),
		handshaken: map[string]string{identity.ID: identity.Incarnation}, views: map[string]BootstrapView{},
		warnings: map[string]string{}, mismatches: map[string]string{},
	}
}

// dialAll exchanges handshakes with all other listed nodes.
func (f *bootstrapper) dialAll(ctx context.Context, port *Port) {
	var dials sync.WaitGroup
	for id := range f.list {
		if id == f.identity.ID {
			continue
		}
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
			defer cancel()
			conn, _, err := port.dial(ctx, id, PurposeBootstrap)
			if err == nil {
				err = conn.Close()
			}
			if _, refused := errors.AsType[*RefusedError](err); refused {
				f.warn(id, "a node refuses to found the cluster with this node", "error", err)
			}
		})
	}
	dials.Wait()
}

// receive handles the handshake of another node.
func (f *bootstrapper) receive(h Handshake) {
	if h.Bootstrap == nil {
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
	}
	if f.members.Exists() || f.fault != nil {
		f.signal()
	}
}

// recordLocked stores the view of a node with the same list and settings.
func (f *bootstrapper) recordLocked(h Handshake) {
	if f.handshaken[h.ID] == h.Incarnation && maps.Equal(f.views[h.ID].Handshaken, h.Bootstrap.Handshaken) {
		return
	}
	f.handshaken[h.ID] = h.Incarnation
	f.views[h.ID] = *h.Bootstrap
	f.decideLocked()
	f.signal()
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

// adoptLocked adopts an existing cluster that has this node as a member: this node had stopped
// before it wrote the membership. Any other existing cluster is an error.
func (f *bootstrapper) adoptLocked(h Handshake) {
	members := *h.Membership
	own, listed := members.Members.Member(f.identity.ID)
	_, founder := members.Founders.Member(f.identity.ID)
	switch {
	case h.Cluster != members.ClusterID():
		f.warnLocked(h.ID, "a peer sent the members of another cluster")
	case listed && own.Incarnation == f.identity.Incarnation:
		f.members, f.founded = members, h.Bootstrap.Settings
	case listed || founder:
		f.fault = &ReplacedError{ID: f.identity.ID, Members: members}
	default:
		f.fault = fmt.Errorf("node %q is already in the cluster %s, which %q is not a member of: correct --cluster; to add this node to that cluster, start it with --join in place of --cluster; to found another cluster, use new data directories", h.ID, members.ClusterID(), f.identity.ID)
	}
}

// ReplacedError means that the cluster exists, and that its member of this node's name has, or
// had, another data directory.
type ReplacedError struct {
	ID      string
	Members Membership
}

func (e *ReplacedError) Error() string {
	return fmt.Sprintf("the cluster %s knows another data directory of %q: restore that one or, if it is lost, replace the member (leasenode member replace %s)", e.Members.ClusterID(), e.ID, e.ID)
}

// decideLocked completes the bootstrap if all nodes have exchanged handshakes with all others.
func (f *bootstrapper) decideLocked() {
	if len(f.handshaken) != len(f.list) {
		return
	}
	for id := range f.list {
		if id != f.identity.ID && !maps.Equal(f.views[id].Handshaken, f.handshaken) {
			return
		}
	}
	f.members, f.founded = Found(f.newTable()), f.settings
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
	if !f.members.Exists() && f.fault == nil {
		f.decideLocked()
	}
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
	var ids []string
	for id := range f.list {
		if id != f.identity.ID && !maps.Equal(f.views[id].Handshaken, f.handshaken) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
