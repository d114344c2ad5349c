package storage_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestDeletedLogFileStopsTheStores(t *testing.T) {
	forEachKind(t, func(t *testing.T) {
		for name, remove := range map[string]func(path string) error{
			"deleted":  os.Remove,
			"replaced": func(path string) error { return errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600)) },
		} {
			bubble.Test(t, func(t *testing.T) {
				cfg, failures := config(t, t.TempDir()), make(chan error, 1)
				cfg.OnFailure = func(err error) { failures <- err }
				s := open(t, cfg)
				time.Sleep(2 * time.Second)
				require.NoError(t, s.Logs.StoreLog(entry(1, 1)))
				files, err := storage.LogFiles(cfg.Dir)
				require.NoError(t, err)
				require.NoError(t, remove(filepath.Join(cfg.Dir, slices.Min(files))))
				time.Sleep(2 * time.Second)
				err = s.Logs.StoreLog(entry(2, 1))
				if _, corrupt := errors.AsType[*storage.CorruptError](err); !corrupt || len(failures) != 1 {
					t.Errorf("StoreLog() to a %s file = %v with %d failures reported, want a CorruptError and 1", name, err, len(failures))
				}
			})
		}
	})
}
