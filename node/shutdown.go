package node

import (
	"errors"
	"net"
)

// Close rejects new requests, transfers leadership, waits for all goroutines and closes the node's
// files. It is idempotent.
func (n *Node) Close() error {
	n.closeOnce.Do(func() { n.closeErr = n.shutDown() })
	return n.closeErr
}

func (n *Node) shutDown() error {
	var errs []error
	if n.health != nil {
		n.health.Close()
	}
	n.stop()
	if r := n.raft.Load(); r != nil {
		errs = append(errs, r.Close())
	}
	for _, s := range n.servers {
		s.Stop()
	}
	if n.metricsServer != nil {
		errs = append(errs, n.metricsServer.Close())
	}
	if n.web != nil {
		errs = append(errs, n.web.close())
	}
	if n.peers != nil {
		errs = append(errs, n.peers.close())
	}
	if n.port != nil {
		errs = append(errs, n.port.Close())
	}
	n.wg.Wait()
	if n.issuers != nil {
		n.issuers.Close()
	}
	errs = append(errs, n.tracing.close())
	if n.state != nil {
		errs = append(errs, n.state.Close())
	}
	if n.stores != nil {
		errs = append(errs, n.stores.Close())
	}
	return errors.Join(append(errs, n.release())...)
}

// release closes any listeners that are still open and unlocks the data directory.
func (n *Node) release() error {
	var errs []error
	for _, ln := range []net.Listener{n.listeners.peer, n.listeners.api, n.listeners.metrics} {
		if ln == nil {
			continue
		}
		if err := ln.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if n.lock != nil {
		errs = append(errs, n.lock.Close())
	}
	return errors.Join(errs...)
}
