package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func TestVolumeLosesOnlyUnsyncedData(t *testing.T) {
	testsize.Full(t, "needs root and loop devices")
	if err := CheckPowerCuts(); err != nil {
		t.Skip(err)
	}
	dir := filepath.Join(t.TempDir(), "n1")
	v, err := openVolume(dir)
	require.NoError(t, err)
	synced, overwritten := filepath.Join(dir, "synced"), filepath.Join(dir, "overwritten")
	require.NoError(t, atomicfile.Write(overwritten, []byte("old"), 0o600))
	file, err := os.OpenFile(overwritten, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = file.WriteString("new")
	require.NoError(t, err)
	require.NoError(t, file.Close())
	require.NoError(t, atomicfile.Write(synced, []byte("kept"), 0o600))

	require.NoError(t, v.loseUnsynced())

	// A mount that no namespace has cannot outlast the harness.
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	require.NoError(t, err)
	require.NotContains(t, string(mounts), v.device.Name()+" ")
	require.NoError(t, v.close())
	for path, want := range map[string]string{synced: "kept", overwritten: "old"} {
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
	polltest.Eventually(t, time.Minute, "the loop device is detached", func() bool {
		image, _ := os.ReadFile("/sys/block/" + filepath.Base(v.device.Name()) + "/loop/backing_file")
		return !strings.Contains(string(image), dir)
	})
}

func TestWipeOutlastsAPowerCut(t *testing.T) {
	testsize.Full(t, "needs root and loop devices")
	if err := CheckPowerCuts(); err != nil {
		t.Skip(err)
	}
	m := &member{dir: filepath.Join(t.TempDir(), "n1")}
	v, err := openVolume(m.dir)
	require.NoError(t, err)
	defer v.close()
	require.NoError(t, atomicfile.Write(filepath.Join(m.dir, "identity.json"), nil, 0o600))
	require.NoError(t, m.wipe())
	require.NoError(t, v.loseUnsynced())
	require.NoFileExists(t, filepath.Join(m.dir, "identity.json"))
}
