package charttest

import (
	"os"
	"testing"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

// programs holds the binaries under test.
var programs proctest.Binaries

func TestMain(m *testing.M) {
	proctest.DefaultSignals()
	code := m.Run()
	_ = programs.Remove()
	os.Exit(code)
}
