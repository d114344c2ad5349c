package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/state/setting"
)

// This file lets a new node join an existing cluster:
//
//  1. The node calls [Join], which sends a handshake with PurposeJoin to every member, once per joinInterval.
//  2. Each member lists the node as "pending", and responds with the current membership.
//  3. The operator runs "leasenode member add", and the leader commits a membership that includes the node.
//  4. The next response has that membership, and vouchers with which the node can prove it. Join stores both.
//
// This is the new node's side. The members' side is in join_pending.go.

// handshakeAt exchanges handshakes with the node at addr and returns its response.
func (p *Port) handshakeAt(ctx context.Context, addr string, purpose Purpose) (Handshake, error) {
	ctx, cancel := context.WithTimeout(ctx, p.handshakeTimeout())
	defer cancel()
	conn, err := p.connect(ctx, addr)
	if err != nil {
		return Handshake{}, fmt.Errorf("dial %s: %w", addr, err)
	}
	response, err := p.exchange(ctx, conn, p.newHandshake(purpose))
	return response, errors.Join(err, conn.Close())
}

// joiner sends join requests until the cluster has added this node.
type joiner struct {
	port     *Port
	logger   hclog.Logger
	requests sync.WaitGroup
	stop     context.CancelFunc // ends the requests once a member has accepted this node

	mu sync.Mutex
	// addrs are the addresses to contact: the configured ones and those learned from responses. None is ever
	// dropped, because either kind can be stale.
	addrs   []string
	busy    map[string]bool // the addresses with a request in progress
	cluster string          // the ID of the first cluster found, which all responses must match
	// accepted is the newest membership that includes this node, or nil. vouchers and settings came with it.
	accepted *Membership
	vouchers []Voucher
	settings setting.Values
	logged   map[string]string // the last message that was logged, by address
}

// Join sends join requests until this node has been added. It stores the membership in the identity and returns it.
// While waiting, it logs the command that the operator must run.
//
// It asks the port's seeds, and all members that it learns of. If the node has already found its cluster, found is
// that cluster's membership, and Join ignores any other cluster. Otherwise found is the zero value.
func Join(ctx context.Context, port *Port, found Membership) (Membership, error) {
	requesting, stop := context.WithCancel(ctx)
	defer stop()
	j := &joiner{
		port:    port,
		logger:  port.cfg.Logger,
		stop:    stop,
		cluster: found.ClusterID(),
		busy:    map[string]bool{},
		logged:  map[string]string{},
	}
	j.addAddressesLocked(port.cfg.Seeds) // j is not shared yet
	j.addAddressesLocked(found.Members)
	for requesting.Err() == nil {
		j.requestAll(requesting)
		select {
		case <-requesting.Done():
		case <-time.After(joinInterval):
		}
	}

	j.requests.Wait()
	if j.accepted == nil {
		return Membership{}, fmt.Errorf("join the cluster of %s: no member has added this node: %w",
			strings.Join(j.addrs, ", "), context.Cause(ctx))
	}

	identity := port.cfg.Identity
	if err := identity.change(func() { identity.Vouchers = j.vouchers }); err != nil {
		return Membership{}, err
	}
	return *j.accepted, identity.Join(*j.accepted, j.settings)
}

// requestAll starts a request to each address that has none in progress, so a silent one delays no other.
func (j *joiner) requestAll(ctx context.Context) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, addr := range j.addrs {
		if !j.busy[addr] {
			j.busy[addr] = true
			j.requests.Go(func() { j.request(ctx, addr) })
		}
	}
}

// request sends one join request, and handles its result.
func (j *joiner) request(ctx context.Context, addr string) {
	response, err := j.port.handshakeAt(ctx, addr, PurposeJoin)
	j.port.logDial(ctx, addr, err)
	if err == nil {
		j.receive(addr, response)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	delete(j.busy, addr)
}

// receive handles the response of a member. It learns the addresses of further members from it. Then it ends
// the requests if this node has been added, and otherwise logs what the operator has to do.
func (j *joiner) receive(addr string, h Handshake) {
	own := j.port.cfg.Identity
	switch {
	case h.Rejection != "":
		j.log(addr, hclog.Warn, "join request rejected", "node", h.ID, "reason", h.Rejection)
		return
	case h.Membership == nil:
		j.log(addr, hclog.Warn, "join target does not belong to a cluster yet", "node", h.ID)
		return
	}

	j.mu.Lock()
	if j.cluster == "" {
		j.cluster = h.Cluster
	}

	otherCluster := j.cluster != h.Cluster || h.Membership.ClusterID() != h.Cluster
	if !otherCluster {
		j.acceptIfAddedLocked(h)
		j.addAddressesLocked(h.Membership.Members)
	}
	accepted, cluster := j.accepted != nil, j.cluster
	j.mu.Unlock()

	member, known := h.Membership.Members.Member(own.ID)
	switch {
	case accepted:
		j.stop()
	case otherCluster:
		j.log(addr, hclog.Error, "join target belongs to another cluster; check --cluster or --join",
			"node", h.ID, "cluster", h.Cluster, "expected_cluster", cluster)
	case known:
		j.log(wholeCluster, hclog.Warn, "a member with this name has another data directory; use that directory (never an older copy) or, if it is lost or corrupt, replace the member",
			"cluster", h.Cluster, "peer_addr", member.Addr, "command", "leasenode member replace "+own.ID,
			"without_quorum", QuorumLossAdvice)
	default:
		j.log(wholeCluster, hclog.Info, "waiting to be added to the cluster",
			"cluster", h.Cluster, "command", "leasenode member add "+own.ID)
	}
}

// acceptIfAddedLocked keeps the membership in h if it includes this node, and is the newest one that does.
func (j *joiner) acceptIfAddedLocked(h Handshake) {
	own := j.port.cfg.Identity
	added := len(h.Issued) > 0 && h.Membership.Has(own.ID, own.Incarnation)
	newest := j.accepted == nil || j.accepted.Index < h.Membership.Index
	if !added || !newest {
		return
	}

	j.accepted = h.Membership
	j.vouchers = h.Issued
	if h.Bootstrap != nil {
		j.settings = h.Bootstrap.Settings
	}
}

// addAddressesLocked adds the nodes other than this one to the addresses to contact.
func (j *joiner) addAddressesLocked(nodes []Member) {
	own := j.port.cfg.Identity
	for _, m := range nodes {
		memberAddr := j.port.overridden(m.ID, m.Addr)
		if m.ID != own.ID && !slices.Contains(j.addrs, memberAddr) {
			j.addrs = append(j.addrs, memberAddr)
		}
	}
}

// wholeCluster takes the place of the address in a message that is the same for all members.
const wholeCluster = ""

// log logs a message about an address, suppressing consecutive duplicates.
func (j *joiner) log(addr string, level hclog.Level, text string, details ...any) {
	j.mu.Lock()
	repeated := j.logged[addr] == text
	j.logged[addr] = text
	j.mu.Unlock()
	if repeated {
		return
	}
	if addr != wholeCluster {
		details = append([]any{"addr", addr}, details...)
	}
	j.logger.Log(level, text, details...)
}
