package raftcompat

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// repeatsPerTimeout is how often, per election timeout, an idle follower is sent the same commit index.
// One that has restarted needs it again.
const repeatsPerTimeout = 20

// idleFilter drops AppendEntries requests that tell a follower nothing new. raft repeats its commit index
// every CommitTimeout (RW37), and raising that would delay the watches on followers.
//
// raft takes a dropped request for contact, so an isolated leader steps down up to repeatAfter later.
// The [AckTracker] must not see such a response.
type idleFilter struct {
	Transport
	repeatAfter time.Duration
	latest      sync.Map // each peer's latest successful commitNotice
}

// commitNotice is a request without entries.
type commitNotice struct {
	position logPosition
	sentAt   time.Time
	response raft.AppendEntriesResponse
}

type logPosition struct{ term, last, committed uint64 }

// AppendEntries implements raft.Transport.
func (t *idleFilter) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) || len(args.Entries) > 0 {
		return t.Transport.AppendEntries(id, target, args, resp)
	}
	position := logPosition{args.Term, args.PrevLogEntry, args.LeaderCommitIndex}
	now := time.Now()
	stored, _ := t.latest.Load(id)
	if n, ok := stored.(commitNotice); ok && n.position == position && now.Sub(n.sentAt) < t.repeatAfter {
		*resp = n.response
		return nil
	}

	err := t.Transport.AppendEntries(id, target, args, resp)
	if err == nil && resp.Success {
		t.latest.Store(id, commitNotice{position, now, *resp})
	}
	return err
}
