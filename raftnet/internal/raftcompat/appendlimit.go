package raftcompat

import "github.com/hashicorp/raft"

// appendLimiter limits the size of AppendEntries requests. raft limits only the entry count (RW05).
type appendLimiter struct {
	Transport
	maxBytes uint64
}

// AppendEntries removes the excess entries from args. raft continues after the last entry in args,
// so it sends them next.
func (t appendLimiter) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if short := firstWithin(args.Entries, t.maxBytes); len(short) < len(args.Entries) {
		args.Entries = short
	}
	return t.Transport.AppendEntries(id, target, args, resp)
}

// firstWithin returns the longest prefix of entries that fits into bytes, but at least one entry.
func firstWithin(entries []*raft.Log, bytes uint64) []*raft.Log {
	size := uint64(0)
	for i, entry := range entries {
		if size += sizeOfEntry(entry); size > bytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}
