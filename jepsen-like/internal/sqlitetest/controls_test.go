package sqlitetest_test

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/mutants"
)

// A chaos test that passes means little unless it can also fail. So this file defines "controls": proxies that are
// built from edited source, each without one safety rule. The chaos test must find that each loses data.
//
// The faults are described in docs/guides/chaos-testing.md. For example, store-late delays an owner's uploads until
// the next owner has written.

const tenantdb = "proxy/internal/tenantdb/"

// control is a proxy without one safety rule, and the faults under which it must lose data.
type control struct {
	mutants.Mutant
	faults string
}

func controls() []control {
	// A proxy that restores the wrong version may find that garbage collection has deleted its files. The tenant then
	// fails, and no read shows the loss. A merge can also hide it. So some controls neither merge nor delete.
	keepFiles := []mutants.Edit{
		{File: tenantdb + "open.go", Old: "d.tasks.Go(d.maintenanceLoop)", New: ""},
		{File: tenantdb + "manager.go", Old: "m.cleanupLoop(ctx)", New: ""},
	}
	return []control{
		{
			faults: "store-slow,store-late",
			Name:   "no-gate",
			Rule:   "a response waits until its commits are stored",
			Edits: []mutants.Edit{
				{File: "proxy/output.go", Old: "err := barrier.Wait(e.ctx)", New: "_, err := barrier, error(nil)"},
			},
		},
		{
			faults: "store-late",
			Name:   "no-lease-check",
			Rule:   "a response leaves only if the lease is held after the upload",
			Edits: []mutants.Edit{
				{File: "proxy/output.go", Old: "return e.checkOwnership()", New: "return nil"},
				// The loss of the lease also cancels e.ctx, which would stop the response even without the check.
				{File: "proxy/output.go", Old: "barrier.Wait(e.ctx)", New: "barrier.Wait(context.Background())"},
				// And it ends an upload that has stalled.
				{File: tenantdb + "upload.go", Old: "d.lease.AwaitHeld(d.usable)", New: "error(nil)"},
			},
		},
		{
			faults: "store-late,store-late-paused",
			Name:   "no-epoch-in-names",
			Rule:   "a late upload cannot overwrite a file of another epoch",
			Edits: append([]mutants.Edit{ // every owner acts as epoch 1
				{File: tenantdb + "binding.go", Old: "Lease: granted}", New: "Lease: 1}"},
				{File: tenantdb + "tenant.go", Old: "!t.store.epoch(held.Epoch()).After(l.Epoch())", New: "false"},
			}, keepFiles...),
		},
		{
			faults: "store-late-paused",
			Name:   "last-upload-wins",
			Rule:   "a restore ignores the late uploads of former owners",
			Edits: append([]mutants.Edit{{
				File: tenantdb + "internal/catalog/catalog.go",
				Old:  "Head() Version {",
				New: `Head() Version {
					ancestors, _ := c.ancestors(c.newest().Version)
					for _, f := range slices.Backward(c.Files) {
						if !ancestors.includes(f.Version) {
							return f.Version
						}
					}
				`,
			}}, keepFiles...),
		},
	}
}

// overlay applies the low thresholds and the edits of m to copies of the source files, and returns the file for
// "go build -overlay".
func overlay(t *testing.T, m mutants.Mutant) string {
	dir, err := filepath.Abs(root)
	require.NoError(t, err)
	m.Edits = append(lowThresholds(), m.Edits...)
	path, err := m.Overlay(dir, t.TempDir())
	require.NoError(t, err)
	return path
}

// build writes a leasenode binary with that overlay.
func build(t *testing.T, m mutants.Mutant, binary string) {
	cmd := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-w", "-overlay", overlay(t, m), "-o", binary,
		"./cmd/leasenode")
	cmd.Dir = root
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
}
