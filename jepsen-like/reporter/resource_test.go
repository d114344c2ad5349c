package reporter_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

func TestFileResourceRejectsLowerToken(t *testing.T) {
	dir := t.TempDir()
	for i, c := range []struct {
		token    uint64
		accepted bool
	}{
		{token: 2, accepted: true},
		{token: 2, accepted: true},
		{token: 5, accepted: true},
		{token: 4, accepted: false},
		{token: 5, accepted: true},
		{token: 6, accepted: true},
		{token: 5, accepted: false},
	} {
		// A new instance each time proves that the state is in the file.
		w, err := reporter.NewFileResource(dir).Write(reporter.Write{Holder: "a holder", Key: "k/1", Token: c.token})
		require.NoError(t, err)
		assert.Equal(t, i+1, w.Seq)
		assert.Equal(t, c.accepted, w.Accepted, "acceptance of %+v", w)
		assert.NotZero(t, w.At)
		assert.Equal(t, "a holder", w.Holder)
	}
}

func TestFileResourceConcurrentWriters(t *testing.T) {
	dir := t.TempDir()
	var mu sync.Mutex
	var seqs []int
	var writers sync.WaitGroup
	for n := range 4 {
		writers.Go(func() {
			resource := reporter.NewFileResource(dir)
			for token := range uint64(25) {
				w, err := resource.Write(reporter.Write{Holder: "h", Key: "k", Token: token + uint64(n)})
				if errors.Is(err, reporter.ErrBusy) {
					continue
				}
				assert.NoError(t, err)
				mu.Lock()
				seqs = append(seqs, w.Seq)
				mu.Unlock()
			}
		})
	}
	writers.Wait()
	slices.Sort(seqs)
	for i, seq := range seqs {
		if seq != i+1 {
			t.Fatalf("decision %d has Seq %d, want consecutive numbers", i+1, seq)
		}
	}
}

// The file has a complete write with token 7, and half a line with token 9, as a killed writer leaves it. The
// half line must not count, so token 8 is accepted.
func TestFileResourceRecoversFromTornWrite(t *testing.T) {
	dir := t.TempDir()
	path := keyFile(dir, "k")
	require.NoError(t, os.WriteFile(path, []byte("1 7 7 accepted 12 h\n2 9 9 acc"), 0o600))
	resource := reporter.NewFileResource(dir)
	if w, err := resource.Write(reporter.Write{Holder: "h", Key: "k", Token: 8}); err != nil || w.Seq != 2 || !w.Accepted {
		t.Errorf("Write(token 8) = %+v, %v, want write 2 accepted", w, err)
	}
	if w, err := resource.Write(reporter.Write{Holder: "h", Key: "k", Token: 7}); err != nil || w.Seq != 3 || w.Accepted {
		t.Errorf("Write(token 7) = %+v, %v, want write 3 rejected", w, err)
	}
	require.NoError(t, os.WriteFile(path, []byte("something else\n"), 0o600))
	if _, err := resource.Write(reporter.Write{Holder: "h", Key: "k", Token: 8}); err == nil {
		t.Error("Write() to a corrupt file succeeded, want an error")
	}
}

func TestFileResourceIsBusyWhileLocked(t *testing.T) {
	dir := t.TempDir()
	lock := flock.New(keyFile(dir, "k") + ".lock")
	require.NoError(t, lock.Lock())
	defer lock.Close()
	_, err := reporter.NewFileResource(dir).Write(reporter.Write{Holder: "h", Key: "k", Token: 8})
	assert.ErrorIs(t, err, reporter.ErrBusy)
}

// keyFile returns the file in which the resource records the writes to key.
func keyFile(dir, key string) string {
	return filepath.Join(dir, fmt.Sprintf("%x", sha256.Sum256([]byte(key))))
}
