package faulty

import (
	"math/rand/v2"
	"sync"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

const (
	// One in dropOneOf entries is dropped, on average.
	dropOneOf = 25
	// Only entries of at least dropFromBytes are dropped. Smaller ones just advance the cluster clock, and
	// change no lease.
	dropFromBytes = 48
)

// dropEntries makes a follower skip random entries, so that nodes diverge.
func dropEntries(p *node.Deps) {
	inner := p.NewTransport
	p.NewTransport = func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
		return newDropping(inner(port, logger), logger)
	}
}

// dropping is a raft transport that replaces some incoming entries with no-ops. The follower acknowledges
// such an entry as usual, but never applies its mutations.
type dropping struct {
	raftnet.Transport
	logger hclog.Logger
	out    chan raft.RPC
	stop   chan struct{}
	once   sync.Once
	wg     sync.WaitGroup
}

func newDropping(inner raftnet.Transport, logger hclog.Logger) *dropping {
	d := &dropping{Transport: inner, logger: logger, out: make(chan raft.RPC), stop: make(chan struct{})}
	d.wg.Go(d.passLoop)
	return d
}

// passLoop takes requests from the real transport, alters them, and passes them to raft, which reads
// Consumer.
func (d *dropping) passLoop() {
	for {
		select {
		case <-d.stop:
			return
		case rpc := <-d.Transport.Consumer():
			d.alter(rpc)
			select {
			case d.out <- rpc:
			case <-d.stop:
				return
			}
		}
	}
}

func (d *dropping) alter(rpc raft.RPC) {
	request, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok {
		return
	}
	for _, entry := range request.Entries {
		if entry.Type == raft.LogCommand && len(entry.Data) >= dropFromBytes && rand.N(dropOneOf) == 0 {
			d.logger.Warn("injected bug: dropping entry", "index", entry.Index)
			entry.Type = raft.LogNoop
			entry.Data = nil
		}
	}
}

func (d *dropping) Consumer() <-chan raft.RPC { return d.out }

func (d *dropping) Close() error {
	d.once.Do(func() { close(d.stop) })
	d.wg.Wait()
	return d.Transport.Close()
}
