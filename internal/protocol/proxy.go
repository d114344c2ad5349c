package protocol

import "time"

// The timing of "leasenode proxy". A failover of the cluster must fit into it; see failover.MaxCPUDelay.
const (
	// ProxyTTL is the default TTL. The keys of a lost host should be served again in about 5 s. That is this TTL, plus
	// about 1.5 s in which other replicas can start a thousand keys.
	ProxyTTL = 3500 * time.Millisecond
	// ProxyMarginShare makes a proxy fence its keys a fifth of the TTL before they expire: 2.8 s after a renewal.
	ProxyMarginShare = 5
	// ProxyRenewalsPerTTL is high, so that the keys survive a long outage of the cluster. That is cheap, because one request
	// renews all keys. The last renewal is about 0.5 s old at most when an outage begins, which leaves over 2.2 s.
	ProxyRenewalsPerTTL = 10
)
