package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// reloadLoop polls the policy and serves [Deps.Reload] until the node closes. Certificates detect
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
			n.policy.poll()
			n.policy.control.EndStale() // ends long requests, such as watches, whose JWT is no longer valid
		case <-n.deps.Reload:
			n.reload()
		}
	}
}

func (n *Node) reload() {
	n.deps.Logger.Info("reloading the certificates and the policy")
	for _, source := range []*tlsfiles.Source{n.certificates, n.peerCertificates} {
		if source != nil {
			source.Reload()
		}
	}
	if n.policy != nil {
		n.policy.reload()
	}
}

func (n *Node) registerReloadMetric(config string, failed func() bool) {
	n.deps.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "leasenode_config_reload_failed",
		Help:        "1 while the policy or TLS files are unreadable or invalid, and the previous ones stay in use.",
		ConstLabels: prometheus.Labels{"config": config},
	}, func() float64 {
		if failed() {
			return 1
		}
		return 0
	}))
}
