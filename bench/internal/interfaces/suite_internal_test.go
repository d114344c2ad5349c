package interfaces

import (
	"context"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/lease"
)

var binaries proctest.Binaries

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = binaries.Remove()
		os.Exit(code)
	}))
}

// TestEveryInterfaceProducesFigures is a smoke test: it is too short for meaningful figures.
func TestEveryInterfaceProducesFigures(t *testing.T) {
	const clients = "../../../clients"
	if _, err := os.Stat(clients + "/typescript/dist"); err != nil {
		t.Skip(`needs "make typescript"`)
	}
	if exec.Command(clients+"/python/tests/find-python").Run() != nil {
		t.Skip("needs Python with aiohttp")
	}
	s := &Suite{
		only:    []string{viaGo, viaHTTP, viaCLI, viaPython, viaTypeScript},
		clients: clients,
		plan:    plan{writes: 1, reads: lease.MaxPageSize/scale + 1, rounds: 1}, // the large size has two pages
	}
	r, err := s.Run(t.Context(), suite.Options{Leasenode: binaries.Leasenode(t), Dir: memdir.New(t), Progress: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	if lacking := strings.Count(r.Body, "| Python | not in this client |"); len(r.Targets) != 23 || lacking != 2 {
		t.Errorf("want 23 figures, and none for Python's list and history:\n%s", r.Markdown())
	}
}

func TestIncompleteJobFails(t *testing.T) {
	d := &driver{
		cpu:   func() (time.Duration, error) { return 0, nil },
		calls: map[operation]call{list: func(_ context.Context, j job) (int, error) { return j.keys - 1, nil }},
	}
	if _, err := d.measure(t.Context(), list, job{keys: 10}); err == nil {
		t.Error("measure() succeeded with a missing key")
	}
}

func TestQuadraticGrowthMissesTheTarget(t *testing.T) {
	for growth, want := range map[time.Duration]report.Verdict{scale: report.Met, scale * scale: report.Missed} {
		b := &benchmark{
			plan:    plan{reads: 1},
			drivers: []*driver{{name: "CLI", calls: map[operation]call{list: paged(nil)}}},
			samples: map[cell][]sample{
				{list, "CLI", 1}:     {{elapsed: time.Second}},
				{list, "CLI", scale}: {{elapsed: growth * time.Second}},
			},
		}
		if got := b.report().Targets; len(got) != 1 || got[0].Verdict != want {
			t.Errorf("growth of %d: targets = %v, want one that is %s", growth, got, want)
		}
	}
}
