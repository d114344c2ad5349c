package node

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func openSpool(t *testing.T, ctx context.Context, full func() bool) *spool {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "spool"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return newSpool(ctx, file, full)
}

func hasSpace() bool { return false }

// The reader gets what is written, as soon as it is, and the end.
func TestSpool(t *testing.T) {
	s := openSpool(t, t.Context(), hasSpace)
	for _, part := range []string{"one", "two"} {
		if _, err := io.WriteString(s, part); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 3)
		if _, err := io.ReadFull(s, got); err != nil || string(got) != part {
			t.Errorf("%q, %v", got, err)
		}
	}
	rest := make(chan string)
	go func() {
		got, err := io.ReadAll(s)
		rest <- string(got) + errorText(err)
	}()
	if _, err := io.WriteString(s, "three"); err != nil {
		t.Fatal(err)
	}
	s.finish(nil)
	if got := <-rest; got != "three" {
		t.Error(got)
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// A file that is not complete does not end as one that is, and writing it ends with its client, or
// before the disk of the node is full.
func TestASpoolThatIsNotFinished(t *testing.T) {
	full := false
	ctx, cancel := context.WithCancel(t.Context())
	s := openSpool(t, ctx, func() bool { return full })
	if _, err := io.WriteString(s, "part"); err != nil {
		t.Fatal(err)
	}
	full = true
	_, err := io.WriteString(s, "more")
	if !errors.Is(err, errDiskFull) {
		t.Errorf("on a full disk: %v", err)
	}
	full = false
	cancel()
	if _, err := io.WriteString(s, "more"); !errors.Is(err, context.Canceled) {
		t.Errorf("without a client: %v", err)
	}
	s.finish(err)
	if got, err := io.ReadAll(s); string(got) != "part" || !errors.Is(err, errDiskFull) {
		t.Errorf("%q, %v", got, err)
	}
}
