package raftcompat

import (
	"sync"

	"github.com/hashicorp/raft"
)

// probeBytes limits the requests to a follower whose log does not match the leader's. raft then "probes" for the last
// common entry: it goes back by one entry with each rejected request, and would send a full batch every time.
const probeBytes = 16 << 10

// appendLimiter wraps raft's transport, and limits the bytes in an AppendEntries request. raft limits only the number
// of entries (RW05 in docs/internals/raft-workarounds.md).
type appendLimiter struct {
	Transport
	maxBytes uint64
	probing  sync.Map // the IDs of the peers that rejected their latest request
}

// AppendEntries removes the excess entries from args. raft continues after the last entry in args,
// so it sends them next.
func (t *appendLimiter) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	limit := t.maxBytes
	if _, probing := t.probing.Load(id); probing {
		limit = min(limit, probeBytes)
	}
	if short := firstWithin(args.Entries, limit); len(short) < len(args.Entries) {
		args.Entries = short
	}
	if err := t.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}
	if isHeartbeat(args) { // says nothing about the peer's log
		return nil
	}

	if resp.Success {
		t.probing.Delete(id)
	} else {
		t.probing.Store(id, nil)
	}
	return nil
}

// firstWithin returns the longest prefix of entries that fits into bytes, but at least one entry.
func firstWithin(entries []*raft.Log, bytes uint64) []*raft.Log {
	size := uint64(0)
	for i, entry := range entries {
		size += sizeOfEntry(entry)
		if size > bytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}
