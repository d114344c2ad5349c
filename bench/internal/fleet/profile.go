package fleet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sut"
)

// profile saves CPU profiles of the first half of the window, before any node is killed, and then
// heap profiles.
func (t *trial) profile(ctx context.Context, window time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, window+time.Minute)
	defer cancel()
	if err := os.MkdirAll(t.profiles, 0o755); err != nil {
		return err
	}
	save := func(name string, data []byte) error {
		return os.WriteFile(filepath.Join(t.profiles, t.scenario.name+"."+name+".pprof"), data, 0o644)
	}
	leader, err := t.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	var cpu, heap bytes.Buffer
	if err := pprof.StartCPUProfile(&cpu); err != nil {
		return err
	}
	var wg sync.WaitGroup
	var errs [nodes]error
	for i, role := range []string{"leader", "follower1", "follower2"} {
		base := strings.TrimSuffix(t.cluster.Metrics()[(leader+i)%nodes], "metrics") + "debug/pprof/"
		fetch := func(kind, path string) error {
			data, err := sut.Fetch(ctx, base+path)
			if err != nil {
				return err
			}
			return save(role+"."+kind, data)
		}
		wg.Go(func() {
			errs[i] = errors.Join(fetch("cpu", fmt.Sprint("profile?seconds=", max(1, int(window.Seconds()/2)))), fetch("heap", "heap"))
		})
	}
	wg.Wait()
	pprof.StopCPUProfile()
	err = pprof.WriteHeapProfile(&heap)
	return errors.Join(err, errors.Join(errs[:]...), save("load.cpu", cpu.Bytes()), save("load.heap", heap.Bytes()))
}
