package raftnet

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// InitLog initializes the stores on a node's first start and verifies them on later starts. An initial
// member writes the bootstrap configuration as entry 1; a joining node receives its log from the leader.
//
// It returns a [*storage.CorruptError] if an initialized log is now empty or too short, because the node may have
// forgotten votes and acknowledged entries, or if the log belongs to another data directory.
//
// identity is the data directory's identity file. Its flag Joined says that InitLog has succeeded before, and
// its Incarnation is the unique ID of the directory.
func InitLog(identity *peer.Identity, stores Stores) error {
	exists, err := raft.HasExistingState(stores.Logs, stores.Stable, stores.Snapshots)
	if err != nil {
		return fmt.Errorf("check for an existing log: %w", err)
	}
	if identity.Joined {
		if !exists {
			return &storage.CorruptError{
				File:     "the log",
				Location: "first entry",
				Problem: fmt.Sprintf("log is empty, but %s shows that node %q had one",
					peer.IdentityFile, identity.ID),
			}
		}
		if err := checkOwner(identity, stores.Stable); err != nil {
			return err
		}
		return checkLength(identity, stores)
	}

	if identity.InitialMember() {
		err = bootstrap(identity, stores)
	} else {
		// A joining node has no entries yet, so its next start would take the log for lost. A stored term
		// counts as existing state, and prevents that. It does no harm, because no leader has a lower term.
		err = stores.Stable.SetUint64([]byte(currentTermKey), bootstrapTerm)
	}
	if err == nil {
		err = stores.Stable.Set([]byte(ownerKey), []byte(identity.Incarnation))
	}
	if err != nil {
		return fmt.Errorf("initialize the log: %w", err)
	}
	return identity.SetJoined()
}

// checkOwner returns an error unless the log was created in the data directory of identity.
func checkOwner(identity *peer.Identity, stable raft.StableStore) error {
	owner, err := stable.Get([]byte(ownerKey))
	if err == nil && string(owner) == identity.Incarnation {
		return nil
	}
	return &storage.CorruptError{
		File:     "the log",
		Location: "owner record",
		Problem:  fmt.Sprintf("log belongs to another data directory than that of node %q", identity.ID),
	}
}

// checkLength returns an error if the stores lack entries that the node has applied.
func checkLength(identity *peer.Identity, stores Stores) error {
	end, err := stores.Logs.LastIndex()
	if err == nil && identity.ShortLogEvidence(end) != "" { // reading the snapshots is slow, and rarely needed
		var inSnapshots uint64
		inSnapshots, err = snapshotsEnd(stores.Snapshots, stores.EntryVersion)
		end = max(end, inSnapshots)
	}
	if err != nil {
		return fmt.Errorf("find the end of the log: %w", err)
	}
	if evidence := identity.ShortLogEvidence(end); evidence != "" {
		return &storage.CorruptError{File: "the log", Location: "last entry", Problem: evidence}
	}
	return nil
}

// snapshotsEnd returns the last index in any snapshot. One can contain more than its label says, even more than a later one.
func snapshotsEnd(store raft.SnapshotStore, maxVersion uint64) (end uint64, err error) {
	snapshots, err := store.List()
	if err != nil {
		return 0, err
	}
	for _, snapshot := range snapshots {
		_, content, err := store.Open(snapshot.ID)
		if err != nil {
			return 0, err
		}
		index, _, err := fsm.SnapshotPosition(content, maxVersion)
		if err := errors.Join(err, content.Close()); err != nil {
			return 0, err
		}
		end = max(end, snapshot.Index, index)
	}
	return end, nil
}

const (
	// ownerKey is the stable store key for the incarnation of the directory that created the log.
	ownerKey = "Directory"
	// currentTermKey is where raft keeps the term in its stable store.
	currentTermKey = "CurrentTerm"
	// bootstrapTerm is the term of the first log entry.
	bootstrapTerm = 1
)

// bootstrap writes the first entry. It also completes a bootstrap that a crash has
// interrupted: raft sets the term first, and then stores the entry (RW27).
func bootstrap(identity *peer.Identity, stores Stores) error {
	var initial raft.Configuration
	for _, m := range identity.Current().InitialMembers {
		initial.Servers = append(initial.Servers, raft.Server{
			Suffrage: raft.Voter,
			ID:       raft.ServerID(m.ID),
			Address:  raft.ServerAddress(m.Addr),
		})
	}

	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(identity.ID)
	err := raft.BootstrapCluster(conf, stores.Logs, stores.Stable, stores.Snapshots, nil, initial)
	if !errors.Is(err, raft.ErrCantBootstrap) {
		return err
	}

	// raft has found the state of an earlier attempt. That attempt has stored the term, and perhaps the entry.
	last, err := stores.Logs.LastIndex()
	if err != nil {
		return err
	}
	if last > 0 {
		return nil
	}

	return stores.Logs.StoreLog(&raft.Log{
		Index: 1,
		Term:  bootstrapTerm,
		Type:  raft.LogConfiguration,
		Data:  raft.EncodeConfiguration(initial),
	})
}
