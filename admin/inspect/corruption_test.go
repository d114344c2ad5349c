package inspect

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// These are subtests of TestCheck. Each damages a copy of one node's directory from a real, stopped cluster,
// and checks the problem that is reported. expectProblem matches File as a suffix, and Message as a substring.

// snapshot returns the directory of one of a node's snapshots. Number 0 is the newest.
func (s clusterFixture) snapshot(t *testing.T, dir string, which int) string {
	t.Helper()
	report, err := storage.Inspect(dir)
	require.NoError(t, err)
	return filepath.Join(dir, snapshotsDir, report.Snapshots[which].ID)
}

// checkCorruption also checks how much of the state can still be rebuilt. With a damaged log, the state is "partial",
// because it comes from a snapshot alone. With a damaged newest snapshot, it is "complete", because the log continues
// an older one.
func (s clusterFixture) checkCorruption(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(t *testing.T, dir string)
		want   Problem
		state  string // complete, partial or none
	}{
		{
			name: "corrupt entry",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(dir, storage.LogFile), func(b []byte) []byte {
					return bytes.ReplaceAll(b, []byte("orders/3"), []byte("orders/X"))
				})
			},
			want:  Problem{Kind: Corrupt, Part: PartLog, File: storage.LogFile, Message: "move the data directory aside"},
			state: "partial",
		},
		{
			name: "truncated log",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(dir, storage.LogFile), func(b []byte) []byte { return b[:5*4096] })
			},
			want:  Problem{Kind: Corrupt, Part: PartLog, File: storage.LogFile, Message: "move the data directory aside"},
			state: "partial",
		},
		{
			name: "empty log",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(dir, storage.LogFile), func([]byte) []byte { return nil })
			},
			want:  Problem{Kind: Corrupt, Part: PartLog, File: storage.LogFile, Message: "empty"},
			state: "partial",
		},
		{
			name:   "no log",
			change: func(t *testing.T, dir string) { remove(t, filepath.Join(dir, storage.LogFile)) },
			want:   Problem{Kind: Corrupt, Part: PartLog, File: storage.LogFile, Message: "missing"},
			state:  "none",
		},
		{
			name: "corrupt newest snapshot",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(s.snapshot(t, dir, 0), snapshotFile), flipRandomBit(rand.New(rand.NewPCG(1, 1))))
			},
			want:  Problem{Kind: Corrupt, Part: PartSnapshot, File: snapshotFile, Message: "skips this snapshot"},
			state: "complete",
		},
		{
			name: "newest snapshot without checksum",
			change: func(t *testing.T, dir string) {
				remove(t, filepath.Join(s.snapshot(t, dir, 0), "meta.sum"))
			},
			want:  Problem{Kind: Corrupt, Part: PartSnapshot, File: "meta.sum", Message: "skips this snapshot"},
			state: "complete",
		},
		{
			name:   "no snapshots",
			change: func(t *testing.T, dir string) { remove(t, filepath.Join(dir, snapshotsDir)) },
			want:   Problem{Kind: Corrupt, Part: PartLog, File: storage.LogFile, Message: "from all usable snapshots"},
			state:  "none",
		},
		{
			name: "corrupt identity",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(dir, "identity.json"), func(b []byte) []byte {
					return bytes.Replace(b, []byte(`"start_count": 1`), []byte(`"start_count": 2`), 1)
				})
			},
			want:  Problem{Kind: Corrupt, Part: PartIdentity, File: "identity.json", Message: "is corrupt"},
			state: "complete",
		},
		{
			name: "newer identity format",
			change: func(t *testing.T, dir string) {
				editFile(t, filepath.Join(dir, "identity.json"), func(b []byte) []byte {
					b = bytes.Replace(b, []byte(`"format": 5`), []byte(`"format": 7`), 1)
					return withValidChecksum(b)
				})
			},
			want:  Problem{Kind: Unsupported, Part: PartIdentity, File: "identity.json", Message: "has format 7"},
			state: "complete",
		},
		{
			name:   "no identity",
			change: func(t *testing.T, dir string) { remove(t, filepath.Join(dir, "identity.json")) },
			want:   Problem{Kind: Corrupt, Part: PartIdentity, File: "identity.json", Message: "missing"},
			state:  "complete",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := copyOf(t, filepath.Join(s.dir, "n1"))
			c.change(t, dir)
			result := mustInspect(t, dir)
			assert.Equal(t, c.want.Kind, verdictOf(result))
			expectProblem(t, result, c.want)
			state := "none"
			if st := result.Nodes[0].State; st != nil && st.Complete {
				state = "complete"
			} else if st != nil {
				state = "partial"
			}
			assert.Equal(t, c.state, state)
		})
	}
	t.Run("unfinished snapshot", func(t *testing.T) {
		dir := copyOf(t, filepath.Join(s.dir, "n1"))
		require.NoError(t, os.Mkdir(filepath.Join(dir, snapshotsDir, "9-99-1.tmp"), 0o700))
		result := mustInspect(t, dir)
		assert.Empty(t, verdictOf(result))
		assert.Len(t, result.Nodes[0].UnfinishedSnapshots, 1)
	})
}

func remove(t *testing.T, path string) {
	t.Helper()
	require.NoError(t, os.RemoveAll(path))
}

// checkBits flips random bits: each is reported, or has no effect on the result.
func (s clusterFixture) checkBits(t *testing.T) {
	original := filepath.Join(s.dir, "n2")
	intact := mustInspect(t, original)
	var files []string
	for path := range contents(t, original) {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Size() > 0 {
			files = append(files, strings.TrimPrefix(path, original))
		}
	}
	slices.Sort(files) // so that a seed always selects the same file
	seeds := uint64(40)
	if testing.Short() {
		seeds = uint64(len(files))
	}
	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 3))
		name := files[int(seed)%len(files)]
		dir := copyOf(t, original)
		editFile(t, filepath.Join(dir, name), flipRandomBit(r))
		result := mustInspect(t, dir)
		if verdictOf(result) == Corrupt {
			continue
		}
		flip := fmt.Sprintf("seed %d, unreported bit flip in %s", seed, name)
		require.True(t, result.OK, "%s: %+v", flip, result)
		assert.Equal(t, *intact.Nodes[0].State, *result.Nodes[0].State, flip)
		// In snapshots and in the identity, every flip must be reported.
		assert.NotContains(t, name, snapshotsDir, flip)
		assert.NotContains(t, name, "identity.json", flip)
	}
}

// checkContent checks that invalid data is reported even if its checksums are valid.
//
// An entry begins with a byte for its version, and a snapshot has one after "LEASENOD". The current version is
// 3, so 0x63 is from the future, and 2 is invalid.
func (s clusterFixture) checkContent(t *testing.T) {
	for _, c := range []struct {
		name, entry, snapshot string
		want                  Problem
	}{
		{
			name:  "newer entry",
			entry: "\x63",
			want:  Problem{Kind: Unsupported, Part: PartState, File: storage.LogFile, Message: "newer leasenode"},
		},
		{
			name:  "entry below the first version",
			entry: "\x02\x02",
			want:  Problem{Kind: Corrupt, Part: PartState, File: storage.LogFile, Message: "invalid version 2"},
		},
		{
			name:  "malformed entry",
			entry: "\x03\x02\xff",
			want:  Problem{Kind: Corrupt, Part: PartState, File: storage.LogFile, Message: "corrupt"},
		},
		{
			name:     "newer snapshot",
			snapshot: "LEASENOD\x63",
			want:     Problem{Kind: Unsupported, Part: PartSnapshot, File: snapshotFile, Message: "newer leasenode"},
		},
		{
			name:     "snapshot with newer entry version",
			snapshot: upgradedSnapshot(t),
			want:     Problem{Kind: Unsupported, Part: PartSnapshot, File: snapshotFile, Message: "newer leasenode"},
		},
		{
			name:     "malformed snapshot",
			snapshot: "nonsense, all of it",
			want:     Problem{Kind: Corrupt, Part: PartSnapshot, File: snapshotFile, Message: "corrupt"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := copyOf(t, filepath.Join(s.dir, "n1"))
			var index uint64
			s.tamper(t, dir, func(stores *storage.Stores, last raft.Log) error {
				index = last.Index
				if c.entry != "" {
					return stores.Logs.StoreLog(&raft.Log{Index: last.Index + 1, Term: last.Term, Type: raft.LogCommand, Data: []byte(c.entry)})
				}
				_, trans := raft.NewInmemTransport("n1")
				sink, err := stores.Snapshots.Create(1, last.Index, last.Term, raft.Configuration{}, 1, trans)
				if err != nil {
					return err
				}
				_, err = sink.Write([]byte(c.snapshot))
				return errors.Join(err, sink.Close())
			})
			result := mustInspect(t, dir)
			assert.Equal(t, c.want.Kind, verdictOf(result))
			assert.Len(t, result.Problems, 1)
			expectProblem(t, result, c.want)
			// A bad entry stops the replay just before it. A bad snapshot is skipped, so the whole log is applied.
			if st := result.Nodes[0].State; st == nil || st.AppliedIndex != index || st.Complete != (c.entry == "") {
				t.Errorf("state = %+v, want a replay up to the last valid entry", st)
			}
		})
	}
}

// upgradedSnapshot returns a snapshot of a cluster that writes the next entry version.
func upgradedSnapshot(t *testing.T) string {
	t.Helper()
	const next = fsm.EntryVersion + 1
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir(), EntryVersion: next})
	require.NoError(t, err)
	defer state.Close()
	state.ApplyBatch([]*raft.Log{
		{Index: 1, Term: 1, Data: fsm.EncodeOpening(fsm.Opening{Wall: time.Now(), Settings: fsm.DefaultSettings()})},
		{Index: 2, Term: 1, Data: fsm.EncodeChanges(fsm.RaiseEntryVersion(next))},
	})
	var sink textSink
	snapshot, err := state.Snapshot()
	if err == nil {
		err = snapshot.Persist(&sink)
	}
	require.NoError(t, err)
	return sink.text.String()
}

type textSink struct {
	raft.DiscardSnapshotSink
	text strings.Builder
}

func (s *textSink) Write(b []byte) (int, error) { return s.text.Write(b) }

// withValidChecksum returns the content of an identity file with a valid checksum.
// The checksum is the SHA-256 of the file with an empty "checksum" field, and without the final newline.
func withValidChecksum(content []byte) []byte {
	open := regexp.MustCompile(`"checksum": "[0-9a-f]*"`)
	empty := open.ReplaceAll(bytes.TrimSuffix(content, []byte("\n")), []byte(`"checksum": ""`))
	sum := sha256.Sum256(empty)
	return append(open.ReplaceAll(empty, fmt.Appendf(nil, `"checksum": "%x"`, sum)), '\n')
}
