package statestore

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The test crashes a put before each of its steps, through the hook dir.step. A crash before the link must
// leave no object, and one after it the whole object.
func TestDirectoryInterruptedPutIsAtomic(t *testing.T) {
	const name = "orders_2f7/00000000000000000001/00000000000000000001"
	object := bytes.Repeat([]byte("checkpoint"), 1000)
	steps := []string{"write", "sync the file", "link", "sync the directories"}
	var taken []string
	dir := openDirectory(t, t.TempDir())
	dir.step = func(step string) error {
		taken = append(taken, step)
		return nil
	}
	if err := dir.PutIfAbsent(t.Context(), name, object); err != nil || !slices.Equal(taken, steps) {
		t.Fatalf("steps = %q, %v, want a sync before and after the link", taken, err)
	}
	for _, crashStep := range steps {
		t.Run("before "+crashStep, func(t *testing.T) {
			dir := openDirectory(t, t.TempDir())
			crash := errors.New("crash")
			dir.step = func(step string) error {
				if step == crashStep {
					return crash
				}
				return nil
			}
			want := ErrUnavailable
			linked := crashStep == "sync the directories"
			if linked {
				want = ErrOutcomeUnknown
			}
			if err := dir.PutIfAbsent(t.Context(), name, object); !errors.Is(err, want) || !errors.Is(err, crash) {
				t.Errorf("PutIfAbsent = %v, want %v", err, want)
			}
			reopened := openDirectory(t, dir.dir)
			got, err := reopened.Get(t.Context(), name)
			putErr := reopened.PutIfAbsent(t.Context(), name, object)
			if linked {
				assert.Equal(t, object, got)
				assert.Error(t, putErr, "second PutIfAbsent")
			} else {
				assert.ErrorIs(t, err, ErrNotFound)
				assert.NoError(t, putErr, "second PutIfAbsent")
			}
			if names, err := reopened.List(t.Context(), ""); err != nil || !slices.Equal(names, []string{name}) {
				t.Errorf("List = %q, %v, want only the object", names, err)
			}
		})
	}
}

func openDirectory(t *testing.T, dir string) *Directory {
	t.Helper()
	directory, err := OpenDirectory(dir)
	require.NoError(t, err)
	return directory
}

// Temporary files are never listed, and are deleted after a day. Newer ones may still be in use.
func TestDirectoryRemovesStaleTempFiles(t *testing.T) {
	dir := t.TempDir()
	for name, age := range map[string]time.Duration{
		tempPrefix + "old":   maxTempAge + time.Hour,
		tempPrefix + "young": time.Hour,
	} {
		path := filepath.Join(dir, name)
		written := time.Now().Add(-age)
		require.NoError(t, os.WriteFile(path, []byte("partial"), 0o600))
		require.NoError(t, os.Chtimes(path, written, written))
	}
	directory := openDirectory(t, dir)
	if names, err := directory.List(t.Context(), ""); err != nil || len(names) != 0 {
		t.Errorf("List = %q, %v, want no objects", names, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 || entries[0].Name() != tempPrefix+"young" {
		t.Errorf("ReadDir = %v, %v, want only the recent file", entries, err)
	}
}

// DeletePrefix removes empty directories while puts create objects in them.
func TestDirectoryPutRacesWithDelete(t *testing.T) {
	dir := openDirectory(t, t.TempDir())
	deleted := make(chan error)
	stop := make(chan struct{})
	go func() {
		var err error
		for err == nil {
			select {
			case <-stop:
				deleted <- nil
				return
			default:
				err = dir.DeletePrefix(t.Context(), "a/b/")
			}
		}
		deleted <- err
	}()
	for range 50 {
		if err := dir.PutIfAbsent(t.Context(), "a/b/c", nil); err != nil && !errors.Is(err, ErrExists) {
			t.Error(err)
		}
	}
	close(stop)
	assert.NoError(t, <-deleted)
	assert.NoError(t, dir.DeletePrefix(t.Context(), ""))
	if entries, err := os.ReadDir(dir.dir); err != nil || len(entries) != 0 {
		t.Errorf("ReadDir = %v, %v, want no entries", entries, err)
	}
}

// After an unrecognized error, a network file system may still have created the link.
func TestDirectoryLinkFailure(t *testing.T) {
	dir := openDirectory(t, t.TempDir())
	if err := dir.PutIfAbsent(t.Context(), strings.Repeat("a", 300), nil); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("PutIfAbsent with an overlong name = %v, want ErrOutcomeUnknown", err)
	}
	dir.step = func(step string) error {
		if step == "sync the file" {
			return os.RemoveAll(dir.dir)
		}
		return nil
	}
	if err := dir.PutIfAbsent(t.Context(), "a/b", nil); !errors.Is(err, ErrUnavailable) {
		t.Errorf("PutIfAbsent in a removed directory = %v, want ErrUnavailable", err)
	}
	if _, err := os.Stat(dir.dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory was recreated: %v", err)
	}
}

// An unmounted store must not look empty, or an owner would start without its state.
func TestDirectoryIsUnavailableAfterRemoval(t *testing.T) {
	dir := openDirectory(t, t.TempDir())
	require.NoError(t, os.Remove(dir.dir))
	_, get := dir.Get(t.Context(), "a/b")
	_, list := dir.List(t.Context(), "a/")
	for call, err := range map[string]error{
		"get":    get,
		"list":   list,
		"delete": dir.DeletePrefix(t.Context(), "a/"),
		"put":    dir.PutIfAbsent(t.Context(), "a/b", nil),
	} {
		if !errors.Is(err, ErrUnavailable) {
			t.Errorf("%s = %v, want ErrUnavailable", call, err)
		}
	}
}

func TestOpenDirectoryRequiresExistingDirectory(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, path := range []string{filepath.Join(dir, "missing"), file} {
		if _, err := OpenDirectory(path); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("OpenDirectory(%s) = %v, want an error that names the path", path, err)
		}
	}
}

func TestDirectoryRejectsUnsafeNames(t *testing.T) {
	parent := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(parent, "store"), 0o700))
	dir := openDirectory(t, filepath.Join(parent, "store"))
	for _, name := range []string{
		"",
		"/",
		"/a",
		"a/",
		"a//b",
		"../a",
		"a/../../b",
		".new-1",
		"A",
		`a\b`,
		"a:b",
		"a\x00",
		"ä",
	} {
		if err := dir.PutIfAbsent(t.Context(), name, nil); err == nil {
			t.Errorf("PutIfAbsent(%q) succeeded", name)
		}
		if _, err := dir.Get(t.Context(), name); err == nil || errors.Is(err, ErrNotFound) {
			t.Errorf("Get(%q) = %v, want the name rejected", name, err)
		}
	}
	if _, err := dir.List(t.Context(), "../"); err == nil {
		t.Error("List escaped the directory")
	}
	if err := dir.DeletePrefix(t.Context(), "../"); err == nil {
		t.Error("DeletePrefix escaped the directory")
	}
}
