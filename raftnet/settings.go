package raftnet

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// ChangeSettings changes settings of the state by name, if this node is the leader, and
// returns all settings after the change. An invalid name or value is an [*lease.InvalidError].
// A change can be repeated after an unknown outcome.
func (n *Node) ChangeSettings(ctx context.Context, changes map[string]uint64) (fsm.Settings, error) {
	if !n.IsLeader() {
		return fsm.Settings{}, n.notLeader()
	}
	current, _ := n.cfg.FSM.Settings()
	changed, err := current.With(changes)
	if err == nil && changed.EntryVersion != current.EntryVersion {
		err = &lease.InvalidError{Field: "entry-version", Problem: "cannot be set", Limit: "left to the cluster, which raises it when all members support a later one"}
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

// supports returns a [*lease.NotSupportedError] for what, unless the cluster writes entries of
// at least that version. The version never decreases, so a nil result stays valid while a
// mutation is queued.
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

// updateEntryVersion makes the cluster write a later version of entries once all members have
// supported it for Tuning.VersionDelay, and all of them answer. Earlier programs cannot join
// the cluster after that. since is the result of the previous call.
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
	// The process that answers may have been started meanwhile, with an earlier program.
	if len(n.responding(ctx, ids...)) < len(ids) || n.cfg.Members.EntryVersion() != supported {
		return versionSince{}
	}
	if _, err := n.applyChanges(ctx, fsm.RaiseEntryVersion(supported)); err != nil {
		n.cfg.Logger.Warn("cannot raise the version of log entries; retrying", "version", supported, "error", err)
		return since
	}
	n.cfg.Logger.Info("all members support a later version of log entries, which the cluster writes now; earlier programs cannot be used any more", "version", supported)
	return since
}

// versionSince is the latest version of entries that all members support, and when this node
// first saw that.
type versionSince struct {
	version uint64
	at      time.Time
}
