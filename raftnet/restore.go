package raftnet

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Restore commits one step of a backup restore, encoded by [fsm.EncodeRestoreStep]. A step is safe
// to retry after an unknown outcome. It returns [*lease.InvalidError], [*lease.RestoreError],
// [*lease.NotSupportedError] or an error of [Node.Propose].
func (n *Node) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	decoded, err := fsm.DecodeRestoreStep(step)
	if err != nil {
		return lease.RestoreProgress{}, err
	}
	l := n.current()
	if l == nil {
		return lease.RestoreProgress{}, n.notLeader()
	}
	if decoded.Begin != nil {
		if err := n.supports("restoring this backup", decoded.Begin.Settings.EntryVersion); err != nil {
			return lease.RestoreProgress{}, err
		}
	}
	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	future, err := n.applyEntry(fsm.EncodeRestore(stamp, step))
	if err != nil {
		return lease.RestoreProgress{}, err
	}
	if err := n.await(ctx, future); err != nil {
		return lease.RestoreProgress{}, classifyError(err, future)
	}
	switch response := future.Response().(type) {
	case lease.RestoreProgress:
		return response, nil
	case *lease.RestoreError:
		return lease.RestoreProgress{}, response
	case *fsm.TermError: // nothing was done
		wakeup.Signal(n.reopenTerm)
		return lease.RestoreProgress{}, fmt.Errorf("%w: %w", lease.ErrUnavailable, response)
	default:
		return lease.RestoreProgress{}, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, response)
	}
}
