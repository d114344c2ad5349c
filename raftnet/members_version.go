package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
)

// This file completes a rolling upgrade. The "entry version" is the format in which the cluster writes its log. It may
// rise only when the binaries of all members support the newer format. On the leader, [membership.run] calls
// updateEntryVersion about once per second.

// versionSince is the latest entry version that all members support, and when this node
// first saw that.
type versionSince struct {
	version uint64
	at      time.Time
}

// updateEntryVersion raises the cluster's entry version once all members are responding and have
// supported a newer one for Tuning.VersionDelay. Older binaries cannot join afterwards. since is
// the result of the previous call.
func (ms *membership) updateEntryVersion(since versionSince) versionSince {
	supported := ms.cfg.Members.EntryVersion()
	if supported != since.version {
		return versionSince{version: supported, at: time.Now()}
	}

	settings, _ := ms.cfg.FSM.Settings()
	if supported <= settings.EntryVersion || time.Since(since.at) < ms.cfg.Tuning.VersionDelay {
		return since
	}

	// Exclude membership changes, each of which holds the semaphore ms.changing.
	select {
	case ms.changing <- struct{}{}:
		defer func() { <-ms.changing }()
	default:
		// A node may be joining, and its binary was checked only against the current version. Try again later.
		return since
	}

	var ids []raft.ServerID
	for _, m := range ms.Members() {
		ids = append(ids, raft.ServerID(m.ID))
	}

	ctx, cancel := context.WithTimeout(ms.ctx, ms.roundTimeout()+enqueueTimeout)
	defer cancel()
	// A member may have restarted with an older binary in the meantime.
	responding := ms.responding(ctx, ids...)
	if len(responding) < len(ids) || ms.cfg.Members.EntryVersion() != supported {
		return versionSince{} // the delay starts over
	}
	if _, err := ms.applyChanges(ctx, fsm.RaiseEntryVersion(supported)); err != nil {
		ms.cfg.Logger.Warn("failed to raise entry version; retrying", "version", supported, "error", err)
		return since
	}

	ms.cfg.Logger.Info("raised entry version; downgrading to an older binary is no longer possible",
		"version", supported)
	return since
}
