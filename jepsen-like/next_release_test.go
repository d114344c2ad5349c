//go:build unix

package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/test/mutants"
)

// nextReleaseOverlay follows "Add a field to a lease" in docs/internals/code-map.md, and returns the file for
// "go build -overlay".
func nextReleaseOverlay(t *testing.T) string {
	const version, reader = "const EntryVersion = %d", "fsm/record_read.go"
	after := func(file, text, added string) mutants.Edit {
		return mutants.Edit{File: file, Old: text, New: text + added}
	}
	next := mutants.Mutant{Name: "next-release", Edits: []mutants.Edit{
		{File: "fsm/command.go", Old: fmt.Sprintf(version, fsm.EntryVersion), New: fmt.Sprintf(version, fsm.EntryVersion+1)},
		after("lease/lease.go", "type Record struct {", "GrantedAt Instant"),
		after("fsm/apply.go", "s.record.Epoch++",
			fmt.Sprintf("; if s.batch.meta.settings.EntryVersion >= %d { s.record.GrantedAt = now }", fsm.EntryVersion+1)),
		after("fsm/record.go", "state = recordEvicted\n\t}", "; if s.record.GrantedAt != 0 { state |= 0x80 }"),
		after("fsm/record.go", "b = append(b, state)",
			"; if state&0x80 != 0 { b = binary.AppendUvarint(b, uint64(s.record.GrantedAt)) }"),
		after(reader, "state := r.byte()",
			"; if state&0x80 != 0 { state &^= 0x80; record.GrantedAt = lease.Instant(r.uvarint()) }"),
		after(reader, "const maxNumbersBytes = ", "binary.MaxVarintLen64 + "),
	}}
	root, err := filepath.Abs("..")
	require.NoError(t, err)
	overlay, err := next.Overlay(root, t.TempDir())
	require.NoError(t, err)
	return overlay
}

func TestNextReleasePatchApplies(t *testing.T) { nextReleaseOverlay(t) }

// The older binary in the first downgrade is the one that is released now, and it cannot be fixed by then.
func TestNextReleaseRollsOutAndBack(t *testing.T) {
	usesRealCluster(t)
	next := filepath.Join(t.TempDir(), "leasenode")
	out, err := exec.CommandContext(t.Context(),
		"go", "build", "-overlay", nextReleaseOverlay(t), "-o", next, "../cmd/leasenode").CombinedOutput()
	require.NoError(t, err, "%s", out)

	chaosWith(t, t.Context(), "--leasenode", next, "--old-binary", binaries.Leasenode(t)).expect(t, exitPass, "PASS")
}
