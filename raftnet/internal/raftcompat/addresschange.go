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
// That avoids a data race (RW08) in raft (v1.7.3 and v1.8.0). After the leader has stored a configuration, it
// overwrites its record of a member whose address differs (startStopReplication). Replication reads
// that record without the lock when it processes a response (updateLastAppended, handleStaleTerm).
//
// The guard learns of a new address before the configuration is written to the log, and raft overwrites its
// record afterwards. So the race remains only if raft takes longer than that write to process a response.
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
