package node

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func openSpool(t *testing.T, ctx context.Context, full func() bool) *spool {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "spool"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })
	return newSpool(ctx, file, full)
}

func neverFull() bool { return false }

// Each write is readable immediately, and finish causes EOF.
func TestSpool(t *testing.T) {
	s := openSpool(t, t.Context(), neverFull)
	for _, part := range []string{"one", "two"} {
		if _, err := io.WriteString(s, part); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 3)
		if _, err := io.ReadFull(s, got); err != nil || string(got) != part {
			t.Errorf("read %q, %v, want %q", got, err, part)
		}
	}
	rest := make(chan string)
	go func() {
		got, err := io.ReadAll(s)
		assert.NoError(t, err)
		rest <- string(got)
	}()
	if _, err := io.WriteString(s, "three"); err != nil {
		t.Fatal(err)
	}
	s.finish(nil)
	if got := <-rest; got != "three" {
		t.Errorf("ReadAll() = %q, want three", got)
	}
}

// A full disk or a canceled request fails the write, and the reader gets the error instead of EOF.
func TestSpoolReportsWriteErrors(t *testing.T) {
	full := false
	ctx, cancel := context.WithCancel(t.Context())
	s := openSpool(t, ctx, func() bool { return full })
	if _, err := io.WriteString(s, "part"); err != nil {
		t.Fatal(err)
	}
	full = true
	_, err := io.WriteString(s, "more")
	if !errors.Is(err, errDiskFull) {
		t.Errorf("Write() on a full disk = %v, want errDiskFull", err)
	}
	full = false
	cancel()
	if _, err := io.WriteString(s, "more"); !errors.Is(err, context.Canceled) {
		t.Errorf("Write() after cancellation = %v, want Canceled", err)
	}
	s.finish(err)
	if got, err := io.ReadAll(s); string(got) != "part" || !errors.Is(err, errDiskFull) {
		t.Errorf("ReadAll() = %q, %v, want part and errDiskFull", got, err)
	}
}
