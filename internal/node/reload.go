package node

import (
	"time"

	"github.com/leasenode/leasenode/internal/tlsfiles"
)

// reloadLoop polls the policy and serves [Parts].Reload until the node closes. Certificates detect
// changes of their files themselves.
func (n *Node) reloadLoop() {
	var poll <-chan time.Time
	if n.policy != nil {
		poll = time.Tick(policyInterval)
	}
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-poll:
			n.policy.reload()
			n.policy.control.EndStale()
		case <-n.parts.Reload:
			n.reload()
		}
	}
}

func (n *Node) reload() {
	n.parts.Logger.Info("reloading the certificates and the policy")
	for _, source := range []*tlsfiles.Source{n.certificates, n.peerCertificates} {
		if source != nil {
			source.Reload()
		}
	}
	if n.policy != nil {
		n.policy.reload()
	}
}
