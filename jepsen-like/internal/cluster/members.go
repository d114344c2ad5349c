package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// This file injects membership faults. A [workload.Operator], the harness's stand-in for an administrator, makes the
// changes through the cluster's API. It skips a change that is unsafe, such as wiping a second disk before the node
// with the first wiped disk has recovered.

// exitRemoved is the exit code of a node that was removed from its cluster.
const exitRemoved = 14

// SetOperator enables membership faults.
func (c *Cluster) SetOperator(o *workload.Operator) { c.operator = o }

// SetMember implements [faults.Target].
func (c *Cluster) SetMember(node int, state faults.MemberState) error {
	m := c.members[node]
	if c.operator == nil {
		return errors.New("membership faults require an operator")
	}
	inBackground := func(do func(context.Context, string)) error {
		c.changes.Go(func() { do(c.changesCtx, m.id) })
		return nil
	}
	switch state {
	case faults.MemberLost:
		allowed := c.operator.LoseDisk(m.id)
		if !allowed {
			return nil
		}
		c.recordEvent(m, "wiped", "")
		return m.wipe()
	case faults.MemberRemoved:
		return inBackground(c.operator.Remove)
	case faults.MemberDemoted:
		return inBackground(c.operator.Demote)
	case faults.MemberLeads:
		return inBackground(c.operator.Lead)
	default: // the fault has ended, so the node may become a voter again
		c.operator.Restore(m.id)
		return nil
	}
}

// wipeIfRemoved wipes a removed member, which cannot restart with its old data.
func (m *member) wipeIfRemoved() error {
	m.mu.Lock()
	removed := m.removed
	m.removed = false
	m.mu.Unlock()
	if !removed {
		return nil
	}
	return m.wipe()
}

// wipe empties a stopped node's directory, so that no power cut brings the files back.
func (m *member) wipe() error {
	files, err := os.ReadDir(m.dir)
	if err != nil {
		return fmt.Errorf("wipe %s: %w", m.id, err)
	}
	for _, file := range files {
		err = errors.Join(err, os.RemoveAll(filepath.Join(m.dir, file.Name())))
	}
	return errors.Join(err, atomicfile.SyncDir(m.dir))
}
