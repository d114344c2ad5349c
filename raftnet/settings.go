package raftnet

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// ChangeSettings changes the named cluster settings on the leader and returns the resulting
// settings. It returns a [*lease.InvalidError] for an invalid name or value. It is safe to retry
// after an unknown outcome.
func (n *Node) ChangeSettings(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	if !n.IsLeader() {
		return fsm.Settings{}, n.notLeader()
	}
	current, _ := n.cfg.FSM.Settings()
	changed, err := current.With(changes)
	if err == nil && changed.EntryVersion != current.EntryVersion {
		err = &lease.InvalidError{Field: "entry-version", Problem: "cannot be set", Limit: "raised automatically once all members support a newer version"}
	}
	if err != nil {
		return fsm.Settings{}, err
	}
	for name := range changes {
		if err := n.supports("the setting "+name, fsm.SettingVersion(name)); err != nil {
			return fsm.Settings{}, err
		}
	}
	return n.applyChanges(ctx, changes)
}

func (n *Node) applyChanges(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	future, err := n.applyEntry(fsm.EncodeChanges(changes))
	if err != nil {
		return fsm.Settings{}, err
	}
	if err := n.await(ctx, future); err != nil {
		return fsm.Settings{}, classifyError(err, future)
	}
	switch response := future.Response().(type) {
	case fsm.Settings:
		return response, nil
	case error:
		return fsm.Settings{}, response
	default:
		return fsm.Settings{}, fmt.Errorf("%w: the state machine returned %v", lease.ErrOutcomeUnknown, response)
	}
}

// supports returns a [*lease.NotSupportedError] unless the cluster's entry version is at least
// version. That never decreases, so a nil result stays valid while a mutation is queued.
func (n *Node) supports(what string, version uint64) error {
	if version <= fsm.MinEntryVersion {
		return nil
	}
	if !n.IsLeader() { // until the term is opened, the settings may be missing or stale
		return n.notLeader()
	}
	if settings, _ := n.cfg.FSM.Settings(); settings.EntryVersion >= version {
		return nil
	}
	err := &lease.NotSupportedError{Feature: what}
	if n.cfg.Members != nil {
		err.Members = n.cfg.Members.Outdated(version)
	}
	return err
}

// applyEntry passes an entry to raft, in the version that the cluster currently writes. If members
// could not decode it, it is not proposed, and the error is [lease.ErrUnavailable]. That indicates a
// bug, such as a missing call of supports.
func (n *Node) applyEntry(entry []byte) (raft.ApplyFuture, error) {
	if err := n.cfg.FSM.PrepareEntry(entry); err != nil {
		return nil, fmt.Errorf("%w: members could not decode the log entry: %w", lease.ErrUnavailable, err)
	}
	return n.raft.Apply(entry, enqueueTimeout), nil
}

// updateEntryVersion raises the cluster's entry version once all members are responding and have
// supported a newer one for Tuning.VersionDelay. Older binaries cannot join afterwards. since is
// the result of the previous call.
func (n *Node) updateEntryVersion(since versionSince) versionSince {
	supported := n.cfg.Members.EntryVersion()
	if supported != since.version {
		return versionSince{version: supported, at: time.Now()}
	}
	settings, _ := n.cfg.FSM.Settings()
	if supported <= settings.EntryVersion || time.Since(since.at) < n.cfg.Tuning.VersionDelay {
		return since
	}
	select {
	case n.changing <- struct{}{}:
		defer func() { <-n.changing }()
	default: // a node that is being added was checked against the current version
		return since
	}
	var ids []raft.ServerID
	for _, m := range n.Members() {
		ids = append(ids, raft.ServerID(m.ID))
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.roundTimeout()+enqueueTimeout)
	defer cancel()
	// A member may have restarted with an older binary in the meantime.
	if len(n.responding(ctx, ids...)) < len(ids) || n.cfg.Members.EntryVersion() != supported {
		return versionSince{}
	}
	if _, err := n.applyChanges(ctx, fsm.RaiseEntryVersion(supported)); err != nil {
		n.cfg.Logger.Warn("failed to raise entry version; retrying", "version", supported, "error", err)
		return since
	}
	n.cfg.Logger.Info("raised entry version; downgrading to an older binary is no longer possible", "version", supported)
	return since
}

// versionSince is the latest entry version that all members support, and when this node
// first saw that.
type versionSince struct {
	version uint64
	at      time.Time
}
