package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"

	"github.com/leasenode/leasenode/bench/internal/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// footprint is what one node takes up. Sizes are MiB, those of folders what they occupy on
// the disk.
type footprint struct {
	resident, heap        float64
	goroutines, files     float64
	log, state, snapshots float64
}

// footprintColumns are the names of what [footprint.row] has, for all nodes.
func footprintColumns() []string {
	var all []string
	for node := range nodes {
		for _, name := range []string{"resident_mib", "heap_mib", "goroutines", "files", "log_mib", "state_mib", "snapshots_mib"} {
			all = append(all, fmt.Sprintf("n%d_%s", node+1, name))
		}
	}
	return all
}

func (f footprint) row() []float64 {
	return []float64{f.resident, f.heap, f.goroutines, f.files, f.log, f.state, f.snapshots}
}

// footprints returns the rows of all nodes, one after the other. They are not of one
// instant.
func footprints(ctx context.Context, cluster *peer.Cluster) ([]float64, error) {
	var all []float64
	for node := range nodes {
		f, err := footprintOf(ctx, cluster.Data()[node], cluster.Metrics()[node])
		if err != nil {
			return nil, err
		}
		all = append(all, f.row()...)
	}
	return all, nil
}

const mib = 1 << 20

// footprintOf measures the node with that data directory and those metrics.
func footprintOf(ctx context.Context, dir, metrics string) (footprint, error) {
	var f footprint
	values, err := peer.Scrape(ctx, metrics)
	if err != nil {
		return f, err
	}
	f.resident, f.heap = values["process_resident_memory_bytes"]/mib, values["go_memstats_heap_inuse_bytes"]/mib
	f.goroutines, f.files = values["go_goroutines"], values["process_open_fds"]
	for _, part := range []struct {
		into  *float64
		names []string
	}{{&f.log, []string{storage.LogFile, storage.WALDir}}, {&f.state, []string{"state"}}, {&f.snapshots, []string{"snapshots"}}} {
		for _, name := range part.names {
			size, err := diskBytes(filepath.Join(dir, name))
			if err != nil {
				return f, err
			}
			*part.into += size / mib
		}
	}
	return f, nil
}

// diskBytes is what a file, or all files in a folder, take up. Files come and go
// meanwhile.
func diskBytes(path string) (float64, error) {
	var sum float64
	err := filepath.WalkDir(path, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil {
			var info fs.FileInfo
			if info, err = entry.Info(); err == nil && info.Mode().IsRegular() {
				sum += float64(info.Sys().(*syscall.Stat_t).Blocks) * 512
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("measure %s: %w", path, err)
	}
	return sum, nil
}
