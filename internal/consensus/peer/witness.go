package peer

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// This file makes a reported rollback outlast a restart. A "witness" is a member that has reported this directory as
// rolled back. A supervisor restarts the node, perhaps while the witness is down, and the node must not vote then.
//
// So the node records each witness, and votes only when all of them have accepted a later start. That never happens
// after a true report. A false one came from a copy of the witness, and the real member clears it without an operator.
//
// A witness that has left the cluster cannot accept anything, and its removal does not refute its report. The node
// keeps waiting, until an operator replaces it or deletes the record.

// witnessPrefix is followed by a raft ID in the name of a record. A record is an empty file, which needs no block on a
// full disk, and cannot be torn. Older binaries ignore it.
const witnessPrefix = "rollback-reported-by-"

// readWitnesses returns the raft IDs of the witnesses that are recorded in dir.
func readWitnesses(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("look for reports of a rollback: %w", err)
	}
	var ids []string
	for _, entry := range entries {
		if id, ok := strings.CutPrefix(entry.Name(), witnessPrefix); ok {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// witnessPath escapes id, which comes from the network. That changes no valid ID.
func witnessPath(dir, id string) string { return filepath.Join(dir, witnessPrefix+url.PathEscape(id)) }

// removeWitnesses deletes the records that an operator has left behind in emptying dir.
func removeWitnesses(dir string) error {
	ids, err := readWitnesses(dir)
	for _, id := range ids {
		err = errors.Join(err, os.Remove(filepath.Join(dir, witnessPrefix+id)))
	}
	return err
}

// Witnesses returns the raft IDs of the members that reported a rollback at an earlier start, and have not accepted
// the directory since.
func (i *Identity) Witnesses() []string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return slices.Clone(i.witnesses)
}

// WitnessFile returns the path of the record of the witness with that raft ID.
func (i *Identity) WitnessFile(id string) string { return witnessPath(filepath.Dir(i.path), id) }

// recordWitness durably records that member id has reported a rollback.
func (i *Identity) recordWitness(id string) error {
	path := i.WitnessFile(id)
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), atomicfile.SyncDir(filepath.Dir(path)))
}

// clearWitness withdraws the report of member id, if its handshake h shows that it has accepted this very start. Mere
// contact is not enough: only a start that the witness has stored has passed all its checks.
func (p *Port) clearWitness(id string, h Handshake) {
	identity := p.cfg.Identity
	if !slices.Contains(identity.Witnesses(), id) {
		return
	}
	if h.LastStarts[identity.ServerID()].ProcessNonce != identity.handshake().ProcessNonce {
		return
	}
	cleared, err := p.removeWitness(id)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		p.cfg.Logger.Warn("cannot delete the report of a rollback, so the next start waits for its member too", "error", err)
	}
	if cleared {
		p.cfg.Logger.Info("a member that reported a rollback has accepted the data directory", "node", id)
	}
}

// removeWitness stops waiting for member id, unless the node is stopping. err is that of deleting the record.
func (p *Port) removeWitness(id string) (cleared bool, err error) {
	identity := p.cfg.Identity
	p.mayVoteMu.Lock() // excludes a new report, whose record must stay
	defer p.mayVoteMu.Unlock()
	if identity.Usable() != nil {
		return false, nil
	}

	err = os.Remove(identity.WitnessFile(id))
	identity.mu.Lock()
	defer identity.mu.Unlock()
	identity.witnesses = slices.DeleteFunc(identity.witnesses, func(w string) bool { return w == id })
	return true, err
}

// awaitWitnesses returns nil when no witness is left, and an error if ctx ends or the node is halted first.
func (p *Port) awaitWitnesses(ctx context.Context) error {
	var logged []string
	for {
		if err := p.cfg.Identity.Usable(); err != nil {
			return err
		}
		awaited := p.AwaitedWitnesses()
		if len(awaited) == 0 {
			return nil
		}
		for _, reason := range awaited {
			if !slices.Contains(logged, reason) {
				p.cfg.Logger.Warn("this node does not vote", "reason", reason)
			}
		}
		logged = awaited

		select {
		case <-p.contacted:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// AwaitedWitnesses describes each member for which [Port.Contact] waits, and what an operator can do about it.
func (p *Port) AwaitedWitnesses() []string {
	identity := p.cfg.Identity
	var reasons []string
	for _, id := range identity.Witnesses() {
		state := "has not checked it again: start that member, or if it is gone,"
		if _, isMember := identity.Current().byServerID(id); !isMember {
			state = "has left the cluster:"
		}
		reasons = append(reasons, fmt.Sprintf("member %s reported that its data directory was rolled back, and %s "+
			`see "Rolled-back data directories" in docs/operations/disaster-recovery.md`, NodeName(id), state))
	}
	return reasons
}
