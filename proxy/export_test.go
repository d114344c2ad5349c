package proxy

import (
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
)

// Simulate replaces the network, the clock and the descriptor limit of the proxy. The server counts as a
// process of the command.
func (c *Config) Simulate(network *pipenet.Network, clock lease.Clock, descriptors int) {
	c.system = &system{listen: network.Listen, dial: network.Dial, leaseClock: clock, clock: clock, descriptors: descriptors}
	c.system.checkBind = func(address string) error {
		listener, err := network.Listen("tcp", address)
		if err != nil {
			return err
		}
		return listener.Close()
	}
	c.system.findServer = func(string) (func() bool, error) { return func() bool { return true }, nil }
}
