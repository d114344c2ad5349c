package raftcompat

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

var errAddressChanged = errors.New("member address changed")

// addressGuard wraps raft's transport, and drops responses to entries that were sent to an address
// which the leader has changed since. raft sends the entries again.
//
// That avoids a data race in raft v1.8.0 (RW08 in docs/internals/raft-workarounds.md):
//
//  1. The leader writes a configuration with a member's new address to its log.
//  2. It then overwrites the member's address in memory (startStopReplication).
//  3. Meanwhile, another goroutine processes a response from that member, and reads the address without the lock
//     (updateLastAppended, handleStaleTerm).
//
// The guard drops responses from just before step 1. So the race remains only if the last response that it lets
// through takes longer to process than the log write.
type addressGuard struct {
	Transport
	log *configurationLog
}

// AppendEntries implements raft.Transport.
func (g addressGuard) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if err := g.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}
	if isHeartbeat(args) {
		return nil
	}

	// Only a configuration of this term counts. An older one may have been removed from the log since.
	latest := g.log.latest.Load()
	if latest == nil || latest.term != args.Term {
		return nil
	}
	moved := func(s raft.Server) bool { return s.ID == id && s.Address != target }
	if slices.ContainsFunc(latest.Servers, moved) {
		return errAddressChanged
	}
	return nil
}

// configurationLog wraps raft's log store, and records each configuration before it is stored.
type configurationLog struct {
	*BoundedLog
	latest atomic.Pointer[configurationOfTerm]
}

type configurationOfTerm struct {
	raft.Configuration
	term uint64
}

// StoreLogs implements raft.LogStore. A leader stores all its entries with it.
func (l *configurationLog) StoreLogs(entries []*raft.Log) error {
	for _, entry := range entries {
		if entry.Type == raft.LogConfiguration {
			l.latest.Store(&configurationOfTerm{raft.DecodeConfiguration(entry.Data), entry.Term})
		}
	}
	return l.BoundedLog.StoreLogs(entries)
}
