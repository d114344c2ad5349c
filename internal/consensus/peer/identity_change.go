package peer

import (
	"bytes"
	"fmt"
	"maps"
)

// change durably modifies the identity. apply sets the fields, and must be idempotent, because it runs twice.
//
// Readers must neither wait for the disk, nor see a membership that a crash could still undo. So it takes three steps:
//
//  1. Under i.mu, preview applies the change, encodes the result, and takes the change back.
//  2. Without i.mu, the file is written. Readers still see the old values of the fields in [durableView].
//  3. Under i.mu, the change is applied again, and stays.
func (i *Identity) change(apply func()) error {
	i.writing.Lock()
	defer i.writing.Unlock()
	raw, err := i.preview(apply)
	if err == nil {
		err = i.writeIfChanged(raw)
	}
	if err != nil {
		return fmt.Errorf("write node identity: %w", err)
	}

	i.mu.Lock()
	defer i.mu.Unlock()
	apply()
	return nil
}

// save durably stores the identity as it is.
func (i *Identity) save() error { return i.change(func() {}) }

// writeIfChanged replaces the file. The caller holds i.writing.
func (i *Identity) writeIfChanged(raw []byte) error {
	if bytes.Equal(raw, i.written) {
		return nil
	}
	i.written = nil // unknown if the write fails
	if err := i.write(i.path, raw, 0o600); err != nil {
		return err
	}
	i.written = raw
	return nil
}

// preview returns the contents that the file would have after apply. It then restores the fields that [durableView]
// lists. Any other field that apply sets keeps its new value.
func (i *Identity) preview(apply func()) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	before := i.viewLocked()
	defer i.restoreLocked(before)
	apply()
	return i.encode()
}

// durableView has the fields in which readers must not see a change that a crash could still undo.
type durableView struct {
	membership Membership
	lastStarts map[string]LastStart
	progress   uint64
}

func (i *Identity) viewLocked() durableView {
	return durableView{membership: i.Membership, lastStarts: maps.Clone(i.LastStarts), progress: i.Progress}
}

func (i *Identity) restoreLocked(v durableView) {
	i.Membership = v.membership
	i.LastStarts = v.lastStarts
	i.Progress = v.progress
}
