package raftnet

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// InitLog writes the first entry of the log, the configuration with the founders, if the
// cluster has just been bootstrapped. A node that has just joined gets the log from the other
// members. If the directory once had a log that is now empty, the log was lost, and Begin
// returns an error: the node may have voted and acknowledged entries without knowing it. It also
// returns an error for the log of another directory, whose entries the node would give to others.
func InitLog(identity *peer.Identity, stores Stores) error {
	exists, err := raft.HasExistingState(stores.Logs, stores.Stable, stores.Snapshots)
	if err != nil {
		return fmt.Errorf("look for an existing log: %w", err)
	}
	if identity.Joined {
		if !exists {
			return &storage.CorruptError{File: "the log", Location: "its beginning", Problem: fmt.Sprintf("it is empty, but %s says that node %q had one", peer.IdentityFile, identity.ID)}
		}
		return checkOwner(identity, stores.Stable)
	}
	if identity.InitialMember() {
		err = bootstrap(identity, stores)
	} else {
		// The term distinguishes this empty log from a lost one. The bootstrap's is older
		// than all that follow.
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

// checkOwner returns an error unless the log was begun in the directory of identity.
func checkOwner(identity *peer.Identity, stable raft.StableStore) error {
	owner, err := stable.Get([]byte(ownerKey))
	if err == nil && string(owner) == identity.Incarnation {
		return nil
	}
	return &storage.CorruptError{File: "the log", Location: "its owner", Problem: fmt.Sprintf("it is that of another data directory, not of this one, of node %q", identity.ID)}
}

const (
	// ownerKey is where the stable store has the incarnation of the directory of the log.
	ownerKey = "Directory"
	// currentTermKey is where raft keeps the term in its stable store.
	currentTermKey = "CurrentTerm"
	// bootstrapTerm is that of the first entry of the log.
	bootstrapTerm = 1
)

// bootstrap writes the first entry. It also completes a bootstrap that a crash has
// interrupted: raft sets the term first, and then stores the entry.
func bootstrap(identity *peer.Identity, stores Stores) error {
	var founders raft.Configuration
	for _, m := range identity.Current().InitialMembers {
		founders.Servers = append(founders.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.Addr)})
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(identity.ID)
	err := raft.BootstrapCluster(conf, stores.Logs, stores.Stable, stores.Snapshots, nil, founders)
	if !errors.Is(err, raft.ErrCantBootstrap) {
		return err
	}
	last, err := stores.Logs.LastIndex()
	if err != nil || last > 0 {
		return err
	}
	return stores.Logs.StoreLog(&raft.Log{Index: 1, Term: bootstrapTerm, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(founders)})
}
