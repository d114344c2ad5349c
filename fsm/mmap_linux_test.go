package fsm_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
)

// Scattered writes touch pages all over the state file. The kernel's report on that file's mapping must still
// show little resident memory (Rss).
func TestStateFileResidencyIsBounded(t *testing.T) {
	limits := fsm.DefaultLimits()
	limits.ResidentBytes = 64 << 10
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	m.fillSession(5000, func(i int) string { return benchKey(i * scatterStride % 5000) })
	path, _, err := m.UsedPages()
	require.NoError(t, err)
	path, err = filepath.EvalSymlinks(path)
	require.NoError(t, err)
	smaps, err := os.ReadFile("/proc/self/smaps")
	require.NoError(t, err)
	_, mapping, _ := strings.Cut(string(smaps), path)
	_, resident, _ := strings.Cut(mapping, "Rss:")
	var kib int
	_, err = fmt.Sscan(resident, &kib)
	require.NoError(t, err)
	require.LessOrEqual(t, kib<<10, 2*limits.ResidentBytes)
}
