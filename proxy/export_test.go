package proxy

import (
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
)

// Simulate replaces the network and the clock of the proxy.
func (c *Config) Simulate(network *pipenet.Network, clock lease.Clock) {
	c.system = &system{listen: network.Listen, dial: network.Dial, leaseClock: clock, clock: clock}
}
