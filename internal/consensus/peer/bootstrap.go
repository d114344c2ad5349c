package peer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/state/setting"
)

// This file creates a cluster. The operator starts each node with an empty data directory, and the same list of
// nodes in --cluster. Then:
//
//  1. The nodes exchange handshakes in rounds. Each sends its "view": its list, its settings, and the
//     incarnations of the nodes that it has met. They are ready when all views are equal.
//  2. The operator runs "leasenode init". One node, the decider, creates the membership: see bootstrap_init.go.
//  3. The others find that membership in a later handshake. They adopt it, and store it before they start raft.
//
// An incarnation identifies a node's data directory, so a node whose disk was wiped has a new one.
//
// All listed nodes must take part, and not only a quorum. So nodes whose disks were wiped cannot create a
// second cluster while one initial member has its data: that member responds with the existing membership.

// BootstrapView is the bootstrap state that a node sends to its peers.
type BootstrapView struct {
	// List holds the nodes of --cluster, itself included, as id=address, in order.
	List []string `json:"list,omitempty"`
	// Handshaken holds the incarnations of the nodes that this node has exchanged handshakes with,
	// its own included, by ID.
	Handshaken map[string]string `json:"handshaken,omitempty"`
	// Settings come from this node's flags or, once it belongs to a cluster, from the cluster's
	// bootstrap.
	Settings setting.Values `json:"settings"`
	// Approval forwards an init request to the deciding node.
	Approval *Approval `json:"approval,omitempty"`
}

// bootstrapper is the state of a bootstrap in progress. The port passes it the other nodes' handshakes, whichever side
// has dialed: see [bootstrapper.receive]. It is safe for concurrent use.
type bootstrapper struct {
	identity *Identity
	addrs    map[string]string // id to address
	settings setting.Values    // from this node's flags
	logger   hclog.Logger
	changed  chan struct{} // starts the next round of handshakes early
	finished chan struct{} // closed when Bootstrap returns

	mu       sync.Mutex
	roster   roster
	warnings map[string]string // the last one that was logged about each node
	result   bootstrapResult
}

// bootstrapResult is how a bootstrap has ended: with a cluster, or with an error. Until then, it is zero.
type bootstrapResult struct {
	members  Membership
	settings setting.Values
	err      error
}

func (r bootstrapResult) ended() bool { return r.members.Exists() || r.err != nil }

// BootstrapConfig must be identical on all initial members.
type BootstrapConfig struct {
	// List holds the addresses of all nodes, by ID.
	List map[string]string
	// Settings are the initial cluster settings.
	Settings setting.Values
}

// bootstrapRetry is the interval between two rounds of handshakes during a bootstrap.
const bootstrapRetry = 200 * time.Millisecond

// Bootstrap waits until [Port.Init] is called on a node in cfg.List, which includes this node. It
// stores the membership and settings in the identity and returns the membership.
//
// While nodes are missing or configured differently, it logs the problem and retries until ctx is
// done, so that the operator can restart them. If the cluster already exists with this node, its
// settings take precedence over cfg. If the node must join an existing cluster instead, the error
// is a [*ClusterExistsError].
func Bootstrap(ctx context.Context, port *Port, cfg BootstrapConfig) (Membership, error) {
	b := newBootstrapper(port.cfg.Identity, cfg, port.cfg.Logger)
	defer close(b.finished)
	port.mu.Lock()
	port.bootstrapping = b
	port.mu.Unlock()

	logged := ""
	for {
		result := b.outcome()
		if result.err != nil {
			port.mu.Lock()
			port.bootstrapping = nil
			port.mu.Unlock()
			return Membership{}, result.err
		}
		if result.members.Exists() {
			return result.members, b.identity.Join(result.members, result.settings)
		}

		b.dialAll(ctx, port) // a response may set the result
		if waiting := b.waitingFor(); waiting != logged {
			b.logger.Info("this node is not initialized", "waiting_for", waiting)
			logged = waiting
		}

		select {
		case <-ctx.Done():
			return Membership{}, fmt.Errorf("initialize the cluster: waiting for %s: %w",
				b.withCauses(b.waitingFor()), context.Cause(ctx))
		case <-b.changed:
		case <-time.After(bootstrapRetry):
		}
	}
}

func newBootstrapper(identity *Identity, cfg BootstrapConfig, logger hclog.Logger) *bootstrapper {
	return &bootstrapper{
		identity: identity,
		addrs:    cfg.List,
		settings: cfg.Settings,
		logger:   logger,
		changed:  make(chan struct{}, 1),
		finished: make(chan struct{}),
		roster:   newRoster(identity),
		warnings: map[string]string{},
	}
}

// dialAll performs one round of handshakes with all other listed nodes. The port passes the responses to
// [bootstrapper.receive].
//
// A node that does not respond counts as missing again, because it may come back with another data directory.
// If a response shows that this node must join an existing cluster, the round ends early.
func (b *bootstrapper) dialAll(ctx context.Context, port *Port) {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	var dials sync.WaitGroup
	for id := range b.addrs {
		if id == b.identity.ID {
			continue
		}
		dials.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, port.handshakeTimeout())
			defer cancel()
			conn, response, err := port.dial(ctx, id, PurposeBootstrap)
			if b.outcome().err != nil {
				abort()
			}
			b.mu.Lock()
			b.roster.recordDial(id, err)
			b.mu.Unlock()
			if err == nil {
				_ = conn.Close() // the handshake is all that was needed
			} else if response.Rejection != "" { // the port has logged any other error
				b.warn(id, "peer rejected bootstrap handshake", "error", err)
			}
		})
	}
	dials.Wait()
}

// receive handles the handshake of another node.
func (b *bootstrapper) receive(h Handshake) {
	if h.Bootstrap == nil && h.Membership == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.result.ended() {
		return
	}
	switch {
	case h.Membership != nil:
		b.receiveFromMemberLocked(h)
	case !b.isListed(h.ID):
		b.warnLocked(h.ID, "ignoring bootstrap handshake from a node that is not in --cluster")
	case !slices.Equal(h.Bootstrap.List, b.sortedList()):
		b.mismatchLocked(h.ID, b.describeList(h))
	case h.Bootstrap.Settings != b.settings:
		b.mismatchLocked(h.ID, b.describeSettings(h))
	default:
		delete(b.warnings, h.ID)
		if !b.roster.hasMet(h) {
			b.wakeNextRound()
		}
		b.roster.recordMatch(h)
		if h.Bootstrap.Approval != nil {
			// "leasenode init" has reached the sender. If this node is the decider, it creates the membership.
			b.decideLocked(*h.Bootstrap.Approval)
		}
	}

	if b.result.ended() {
		b.wakeNextRound()
	}
}

// isListed reports whether the node id is in --cluster.
func (b *bootstrapper) isListed(id string) bool { return b.addrs[id] != "" }

// wakeNextRound makes the next round of handshakes start immediately. It is called only if something has
// changed, so that nodes that cannot agree do not dial each other in a busy loop.
func (b *bootstrapper) wakeNextRound() {
	wakeup.Signal(b.changed)
}

// warn logs a warning about a node, suppressing consecutive duplicates.
func (b *bootstrapper) warn(id, text string, details ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.warnLocked(id, text, details...)
}

func (b *bootstrapper) warnLocked(id, text string, details ...any) {
	warning := fmt.Sprint(append([]any{text}, details...)...)
	if b.warnings[id] == warning {
		return
	}
	b.warnings[id] = warning
	b.logger.Warn(text, append([]any{"node", id}, details...)...)
}

// outcome returns the result so far.
func (b *bootstrapper) outcome() bootstrapResult {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.result
}

func (b *bootstrapper) view() *BootstrapView {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &BootstrapView{List: b.sortedList(), Handshaken: maps.Clone(b.roster.incarnations), Settings: b.settings}
}

// sortedList returns the list in the form of [BootstrapView].List.
func (b *bootstrapper) sortedList() []string {
	var items []string
	for id, addr := range b.addrs {
		items = append(items, id+"="+addr)
	}
	slices.Sort(items)
	return items
}

// missing returns the nodes that have not exchanged handshakes with all others yet.
func (b *bootstrapper) missing() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.missingLocked()
}

func (b *bootstrapper) missingLocked() []string {
	var ids []string
	for id := range b.addrs {
		if id != b.identity.ID && !b.roster.agrees(id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// waitingFor describes what the bootstrap needs next.
func (b *bootstrapper) waitingFor() string {
	if missing := strings.Join(b.missing(), ", "); missing != "" {
		return missing
	}
	return "leasenode init"
}
