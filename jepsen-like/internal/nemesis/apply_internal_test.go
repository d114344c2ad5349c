package nemesis

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

func TestDetailIsPlainText(t *testing.T) {
	step := Step{Link: faults.LinkState{Delay: 20 * time.Millisecond}, Clock: faults.ClockState{Rate: -0.07}}
	if got, want := detail(step), "delay 20ms, drift -7%"; got != want {
		t.Errorf("detail() = %q, want %q", got, want)
	}
}
