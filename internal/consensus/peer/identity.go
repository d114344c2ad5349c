package peer

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"sync"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/state/setting"
)

// This file maintains identity.json, in which a node records who it is, which cluster it belongs to, and the
// history of its starts. Handshakes carry that history, so that the members can recognize a data directory that
// was restored from a copy. rollback.go makes those comparisons.

// Identity identifies a data directory and its node. It is stored in one file, which is replaced
// as a whole and fsynced before a change has any effect. Only the methods write the fields. The
// methods are safe for concurrent use.
type Identity struct {
	Format int `json:"format"`
	// ID is the node's name.
	ID string `json:"id"`
	// Incarnation identifies the directory, so a node whose disk was wiped has a new one. It is the hash of the public
	// half of Key.
	Incarnation string `json:"incarnation"`
	// Key is generated with the directory. When another node joins through this one, Key signs its [Voucher].
	Key ed25519.PrivateKey `json:"key"`
	// Vouchers are signed statements that this node is a member. They convince a member that was down when this node
	// joined. An initial member needs none.
	Vouchers []Voucher `json:"vouchers,omitempty"`

	startHistory

	// Membership is the newest list of members that this node knows; empty until the node belongs to a cluster.
	Membership Membership `json:"membership,omitzero"`
	// Settings are the cluster settings agreed at bootstrap. The first leader proposes them
	// regardless of its flags.
	Settings setting.Values `json:"settings,omitzero"`
	// Joined is set by the last step of joining, once the raft log has its first entry. If it is set and the log is
	// empty, the log was lost.
	Joined bool `json:"joined,omitempty"`
	// LastStarts holds the latest known start of each other member, by raft ID.
	LastStarts map[string]LastStart `json:"last_starts,omitempty"`
	// Checksum is the SHA-256 of the file with this field empty.
	Checksum string `json:"checksum"`

	// The remaining fields are not stored.

	path  string
	write func(path string, data []byte, perm fs.FileMode) error
	// writing is held while the file is replaced, and is acquired before mu.
	writing sync.Mutex
	written []byte // the contents of the file; guarded by writing
	// mu is never held during disk I/O, because requests need it.
	mu sync.Mutex
	// halted is set when a member reports that this node was removed or rolled back; see [Port.halt].
	halted error
	// witnesses are stored in files of their own; see witness.go.
	witnesses []string
}

// RemovedError means that the node of a data directory was removed from its cluster.
type RemovedError struct {
	ID        string
	ClusterID string
	// Index is the index of the membership in which the node is missing.
	Index uint64
}

func (e *RemovedError) Error() string {
	return fmt.Sprintf("node %q was removed from the cluster %s (as of log entry %d) and its data directory cannot be reused: to rejoin, start it with an empty directory and add it again",
		e.ID, e.ClusterID, e.Index)
}

const (
	// IdentityFile is the file in a data directory that contains the [Identity].
	IdentityFile   = "identity.json"
	identityFormat = 5
)

// OpenIdentity reads the identity in dir, or creates one if dir has none, and increments its
// start count. It returns an error if the file is corrupt, belongs to another node, has another
// format, or is not [Identity.Usable].
func OpenIdentity(dir, id string) (*Identity, error) {
	identity, err := ReadIdentity(dir)
	if errors.Is(err, fs.ErrNotExist) {
		identity, err = newIdentity(dir, id)
	}
	if err != nil {
		return nil, err
	}

	if identity.ID != id {
		return nil, fmt.Errorf("%s belongs to node %q, not %q: use a separate directory for each node",
			dir, identity.ID, id)
	}
	if err := identity.Usable(); err != nil {
		return nil, err
	}

	identity.recordStart()
	return identity, identity.save()
}

// newIdentity generates the identity of an empty directory.
func newIdentity(dir, id string) (*Identity, error) {
	if err := rejectLeftovers(dir); err != nil {
		return nil, err
	}
	if err := removeWitnesses(dir); err != nil {
		return nil, err
	}
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, fmt.Errorf("generate node key: %w", err)
	}
	return &Identity{
		Format:      identityFormat,
		ID:          id,
		Incarnation: incarnationOf(public),
		Key:         key,
		path:        filepath.Join(dir, IdentityFile),
		write:       atomicfile.Write,
	}, nil
}

// ClusterID returns the ID of the node's cluster, or "" before it belongs to one.
func (i *Identity) ClusterID() string { return i.Current().ClusterID() }

// ServerID returns the raft ID of this node, once it belongs to a cluster.
func (i *Identity) ServerID() string { return i.Current().ServerID(i.ID, i.Incarnation) }

// InitialMember reports whether the node took part in the bootstrap of its cluster. Only such a node has its
// plain name as its raft ID.
func (i *Identity) InitialMember() bool { return i.ServerID() == i.ID }

// Current returns the newest known membership.
func (i *Identity) Current() Membership {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.Membership
}

// Usable returns a [*RemovedError] or a [*RolledBackError] if the node must not run.
func (i *Identity) Usable() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if m := i.Membership; m.Exists() && !m.Has(i.ID, i.Incarnation) {
		return &RemovedError{ID: i.ID, ClusterID: m.ClusterID(), Index: m.Index}
	}
	return i.halted
}

// Join durably stores the membership of the cluster that the node belongs to, and the settings of
// its bootstrap. That is the first step of joining, and [Identity.SetJoined] is the last.
func (i *Identity) Join(m Membership, settings setting.Values) error {
	return i.change(func() {
		i.Membership = m
		i.Settings = settings
	})
}

// update durably stores m, if it is newer than the current membership.
func (i *Identity) update(m Membership) error {
	if m.Index <= i.Current().Index {
		return nil
	}
	return i.change(func() {
		if m.Index <= i.Membership.Index { // a concurrent call has stored a newer one
			return
		}
		i.Membership = m
		maps.DeleteFunc(i.LastStarts, func(id string, _ LastStart) bool {
			_, member := m.byServerID(id)
			return !member
		})
	})
}

// SetJoined durably records that the log has its first entry.
func (i *Identity) SetJoined() error {
	return i.change(func() { i.Joined = true })
}

func (i *Identity) progress() uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.Progress
}

// checkpoint stores this node's applied log index as its Progress. Handshakes update LastStarts with the other members'
// progress in memory. The file is written as a whole, so this call stores those updates too.
func (i *Identity) checkpoint(applied uint64) error {
	return i.change(func() { i.Progress = max(i.Progress, applied) })
}
