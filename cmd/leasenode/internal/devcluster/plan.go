package devcluster

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// MaxNodes is the maximum cluster size.
const MaxNodes = 9

// NodeCommand is the command that runs a node with a test clock. It has the flags of "serve".
const NodeCommand = "dev-node"

// Plan describes the cluster to run. Its exported fields are the flags of "leasenode dev". The name, directory,
// ports and command line of each node follow from them: with an APIPort of 7201, n1 gets 7201, n2 gets 7202, and
// so on.
type Plan struct {
	// Nodes is odd, and at most MaxNodes.
	Nodes int
	// Dir contains one directory per node.
	Dir string
	// APIPort, PeerPort and MetricsPort are the first of consecutive ports, one per node. Zero selects
	// free ports for APIPort and PeerPort, and disables MetricsPort.
	APIPort, PeerPort, MetricsPort int
	// MaxKeys and LogLevel are passed to "leasenode serve".
	MaxKeys  uint64
	LogLevel string
	// OTLPEndpoint is the trace collector. Empty disables tracing.
	OTLPEndpoint string
	// TLS enables mutual TLS with generated certificates. See [Plan.ClientTLS].
	TLS bool
	// TestClock pauses the cluster clock between calls to [Advance]. Nodes then run NodeCommand
	// instead of "serve".
	TestClock bool

	// added counts the nodes that "dev add" has started, and removed has the IDs of former members. A removed node
	// keeps its number and ports, so that those of the others do not change.
	added   int
	removed []string
	// initialized is set once the cluster in Dir has been created.
	initialized bool
}

// PlanError reports invalid flags for "leasenode dev".
type PlanError struct{ problem string }

func (e *PlanError) Error() string { return e.problem }

// Code implements the interface of [lease.CodeOf].
func (e *PlanError) Code() lease.Code { return lease.CodeInvalid }

func invalidf(format string, args ...any) error {
	return &PlanError{fmt.Sprintf(format, args...)}
}

// validate checks the number of nodes, and that the port ranges are valid and do not overlap.
func (p Plan) validate() error {
	if p.Nodes < 1 || p.Nodes > MaxNodes || p.Nodes%2 == 0 {
		return invalidf("invalid --nodes %d: must be 1, 3, 5, 7 or 9 (an even size adds no fault tolerance)", p.Nodes)
	}
	if p.Dir == "" {
		return invalidf("--data-dir must not be empty")
	}

	usedBy := map[int]string{}
	for _, r := range p.portRanges() {
		for port := r.first; port < r.first+p.ports(); port++ {
			if port < 1 || port > 65535 {
				return invalidf("invalid --%s %d: %d nodes need ports up to %d, and ports must be 1 to 65535",
					r.flag, r.first, p.ports(), r.first+p.ports()-1)
			}
			if other := usedBy[port]; other != "" {
				return invalidf("--%s and --%s overlap at port %d: set them at least %d apart",
					other, r.flag, port, p.ports())
			}
			usedBy[port] = r.flag
		}
	}
	return nil
}

// nodes returns the nodes of the plan, each with the arguments of its process.
func (p Plan) nodes() []node {
	var all []proccluster.Node
	for k := range p.ports() {
		id := proccluster.NodeID(k)
		dir := filepath.Join(p.Dir, id)
		n := proccluster.Node{
			ID:       id,
			DataDir:  dir,
			Log:      filepath.Join(dir, "node.log"),
			APIAddr:  portblock.Addr(p.APIPort + k),
			PeerAddr: portblock.Addr(p.PeerPort + k),
		}
		if p.MetricsPort != 0 {
			n.MetricsAddr = portblock.Addr(p.MetricsPort + k)
		}
		all = append(all, n)
	}

	// The dev command has checked its values, or was told not to.
	flags := []string{"--literal", "--max-keys", strconv.FormatUint(p.MaxKeys, 10), "--log-level", p.LogLevel}
	if p.OTLPEndpoint != "" {
		flags = append(flags, "--otlp-endpoint", p.OTLPEndpoint)
	}

	var result []node
	for k, n := range all {
		if slices.Contains(p.removed, n.ID) {
			continue
		}
		flags := slices.Concat(flags, p.tlsFlags(n.ID))
		var args []string
		isInitialMember := k < p.Nodes
		if isInitialMember {
			args = n.ServeArgs(proccluster.ClusterFlag(all[:p.Nodes]), flags...)
		} else {
			args = n.JoinArgs(all[:k], flags...) // it joins through the nodes before it
		}
		if p.TestClock {
			args[0] = NodeCommand // instead of "serve"
		}
		result = append(result, node{n, args})
	}
	return result
}

// tlsFlags returns the flags for the certificate of a node.
func (p Plan) tlsFlags(id string) []string {
	if !p.TLS {
		return nil
	}
	files := p.certificate(id)
	return []string{
		"--tls-cert", files.Cert, "--tls-key", files.Key, "--tls-ca", files.CA,
		"--peer-tls-cert", files.Cert, "--peer-tls-key", files.Key, "--peer-tls-ca", files.CA,
	}
}

// ClientTLS returns the certificate that clients of the cluster can use.
func (p Plan) ClientTLS() tlsfiles.Files { return p.certificate(clientName) }

// node is a node of a plan.
type node struct {
	proccluster.Node
	args []string // command-line arguments
}
