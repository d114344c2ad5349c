package raftcompat

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// repeatsPerTimeout is how often, per election timeout, an idle follower is still sent the same commit index.
// Some repeats are necessary, because a follower forgets the index when it restarts.
const repeatsPerTimeout = 20

// idleFilter wraps raft's transport, and drops AppendEntries requests that tell a follower nothing new. raft
// repeats its commit index every CommitTimeout (RW37). Raising that timeout is no solution, because followers
// would then also learn of new commits later.
//
// For a dropped request, the filter returns the follower's previous response. raft takes that for a sign of life, so an
// isolated leader steps down up to repeatAfter later than it otherwise would. But a read must not take a repeated
// response as proof that this node still leads. So the [AckTracker], which collects that proof, sits between this
// filter and the network, where it sees only real responses.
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
