package devcluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/quote"
)

// This file chooses the ports of a [Plan], and checks that they are free. Each port flag selects a range of
// consecutive ports, one per node: with --api-port 7201, n1 gets 7201, n2 gets 7202, and so on.

// ports returns the size of each port range: one per node, including removed nodes.
func (p Plan) ports() int { return p.Nodes + p.added }

// portRange is the consecutive ports that a flag selects, one for each node.
type portRange struct {
	flag  string
	first int
}

func (p Plan) portRanges() []portRange {
	ranges := []portRange{{"api-port", p.APIPort}, {"peer-port", p.PeerPort}}
	if p.MetricsPort != 0 {
		ranges = append(ranges, portRange{"metrics-port", p.MetricsPort})
	}
	return ranges
}

// checkPorts fails if a port is in use, and suggests flags that avoid the conflict.
func (p Plan) checkPorts(ctx context.Context) error {
	var firstErr error
	var flags []string
	suggested := p // a copy that collects the suggestions, so that they do not overlap each other
	for _, r := range p.portRanges() {
		port, err := p.busyPort(ctx, r.first)
		if err == nil {
			continue
		}
		if firstErr == nil {
			firstErr = fmt.Errorf("port %d is not available: %w", port, err)
		}
		freePort := suggested.movePorts(ctx, r.flag)
		flags = append(flags, "--"+r.flag, freePort)
		if _, err := os.Stat(filepath.Join(p.Dir, layoutFile)); err == nil && r.flag == "peer-port" {
			// The directory already has a cluster, whose peer ports cannot change. Suggest a new directory too.
			flags = append(flags, "--data-dir", quote.ShellWord(p.Dir+"-2"))
		}
	}
	if firstErr == nil {
		return nil
	}
	text := strings.Join(flags, " ")
	return fmt.Errorf("%w; stop the process that uses it, or choose other ports: %s (with make: make run ARGS=%s)",
		firstErr, text, quote.ShellWord(text))
}

// choosePorts chooses PeerPort and APIPort if they are 0. block is a set of ports that this process has reserved,
// and its method Row takes the next consecutive free ones.
func (p *Plan) choosePorts(block *portblock.Block) error {
	const rangeSize = 4 * MaxNodes // allows for nodes added later
	for _, port := range []*int{&p.PeerPort, &p.APIPort} {
		// Take a range even for a port that is set. PeerPort may have been saved by an earlier run, which took it
		// from the start of this same block, and APIPort must not get that range now.
		first, err := block.Row(rangeSize)
		if err != nil {
			return err
		}
		*port = cmp.Or(*port, first)
	}
	return nil
}

// busyPort returns the first port of a range that cannot be listened on, and why.
func (p Plan) busyPort(ctx context.Context, first int) (int, error) {
	for port := first; port < first+p.ports(); port++ {
		if err := listenable(ctx, port); err != nil {
			return port, err
		}
	}
	return 0, nil
}

// listenable returns an error if port cannot be bound.
func listenable(ctx context.Context, port int) error {
	var config net.ListenConfig
	listener, err := config.Listen(ctx, "tcp", portblock.Addr(port))
	if err != nil {
		return err
	}
	return listener.Close()
}

// movePorts moves the range of a flag up, in steps of 100, until all its ports are free. It returns the new value
// for the flag, or the placeholder "PORT" if it has found none.
func (p *Plan) movePorts(ctx context.Context, flag string) string {
	const step, maxSteps = 100, 20
	var first *int
	switch flag {
	case "api-port":
		first = &p.APIPort
	case "peer-port":
		first = &p.PeerPort
	case "metrics-port":
		first = &p.MetricsPort
	}

	before := *first
	for range maxSteps {
		*first += step
		if p.validate() != nil {
			continue
		}
		if _, err := p.busyPort(ctx, *first); err == nil {
			return strconv.Itoa(*first)
		}
	}
	*first = before
	return "PORT"
}
