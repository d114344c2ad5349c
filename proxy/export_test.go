package proxy

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/health"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// Simulate replaces the network, the clock and the limit on file descriptors of the proxy.
func (c *Config) Simulate(network *pipenet.Network, clock lease.Clock, descriptors int) {
	c.system = &system{
		listen:      network.Listen,
		dial:        network.Dial,
		leaseClock:  clock,
		clock:       clock,
		descriptors: descriptors,
		processors:  1,
	}
	c.system.profilesAddr = strings.Replace(c.MetricsAddr, ":81", ":83", 1)
	c.SimulateMachine(Machine{})
	c.system.decideHealth = health.Decide
	c.system.checkBind = func(address string) error {
		listener, err := network.Listen("tcp", address)
		if err != nil {
			return err
		}
		return listener.Close()
	}
	// After its command has exited, the proxy releases its keys only if the processes that listened on the
	// application's port have exited too. A simulation has no processes, so that is always true.
	serverHasExited := func() bool { return true }
	c.system.findServer = func(string) (func() bool, error) { return serverHasExited, nil }
}

// SimulateOtherDatabases replaces the search for the command's open databases. Call it after Simulate.
func (c *Config) SimulateOtherDatabases(find func() []string) { c.system.findOtherDatabases = find }

// Machine is the memory and the speed of a simulated proxy. The zero value has no limits.
type Machine struct {
	Memory int64
	// Round is how long the proxy takes for one round of package pace.
	Round time.Duration
}

func (m Machine) CatchUp() float64 {
	time.Sleep(m.Round)
	return 1
}

func (Machine) Close() error { return nil }

// SimulateMachine replaces the machine. Call it after Simulate.
func (c *Config) SimulateMachine(m Machine) {
	c.system.memory = m.Memory
	c.system.openScheduler = func() (scheduler, error) { return m, nil }
}

// SimulateStore replaces the store of --sqlite. Call it after Simulate.
func (c *Config) SimulateStore(store objects.Store) {
	c.system.openStore = func(_ context.Context, at tenantdb.Location) (*tenantdb.Store, error) {
		return tenantdb.NewStore(store, at.Service), nil
	}
}

// SimulateFaults replaces what can fail for one proxy alone. Call it after Simulate.
func (c *Config) SimulateFaults(dial dialFunc, disk tenantdb.Disk) {
	c.system.dial = dial
	c.system.disk = disk
}

// HideProcesses makes the search for the server's processes fail. Call it after Simulate.
func (c *Config) HideProcesses() {
	c.system.findServer = func(string) (func() bool, error) { return nil, os.ErrPermission }
}

// SimulateOtherGo pretends that net/http lacks the field that the proxy clears. Call it after Simulate.
func (c *Config) SimulateOtherGo() { c.system.keepsExpectation = !httpServerHas("renamedField") }

// NeverStepAside hides all faults from the proxy's decisions about its health. Call it after Simulate.
func (c *Config) NeverStepAside() {
	c.system.decideHealth = func(last health.Decision, in health.Input) health.Decision {
		return health.Decide(last, health.Input{Serving: in.Serving, Stopping: in.Stopping})
	}
}

// FindClosedPortOnlyForClients leaves it to a client's request to find the application's port closed, however long its dial
// is stalled. A health check or a test for reuse hangs instead.
func (c *Config) FindClosedPortOnlyForClients() {
	c.system = newSystem()
	dial := c.system.dial
	c.system.dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if ctx.Value(connKey{}) != nil {
			return dial(context.WithoutCancel(ctx), network, address)
		}
		conn, err := dial(ctx, network, address)
		if errors.Is(err, syscall.ECONNREFUSED) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return conn, err
	}
}

// HostFacing is hostFacing.
func HostFacing(ctx context.Context, nodes ...string) string { return hostFacing(ctx, nodes) }
