package control_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
)

type clock struct{ state faults.ClockState }

func (c *clock) Set(state faults.ClockState) error { c.state = state; return nil }

type disk struct{ state faults.DiskState }

func (d *disk) Set(state faults.DiskState) error {
	if state == "invalid" {
		return errors.New("unknown disk state")
	}
	d.state = state
	return nil
}

func (*disk) Failed() bool { return false }

func TestWriteEvent(t *testing.T) {
	var out strings.Builder
	if err := control.WriteEvent(&out, faults.Event{What: faults.Killed, Detail: "why"}); err != nil || out.String() != `{"number":0,"event":{"what":"killed","detail":"why"}}`+"\n" {
		t.Errorf("WriteEvent() wrote %q, %v, want one JSON line", out.String(), err)
	}
}

func TestServe(t *testing.T) {
	in := strings.NewReader(`{"number":1,"clock":{"rate":0.5,"jump":1000000000}}
{"number":2,"disk":"full"}
{"number":3,"disk":"invalid"}
not JSON
{"number":5}
`)
	var out strings.Builder
	var c clock
	var d disk
	require.NoError(t, control.Serve(in, &out, &c, &d))
	if c.state != (faults.ClockState{Rate: 0.5, Jump: time.Second}) || d.state != faults.DiskFull {
		t.Errorf("clock = %+v, disk = %+v, want the requested states", c, d)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	want := []string{`{"number":1}`, `{"number":2}`, `{"number":3,"error":"unknown disk state"}`, `{"number":0,"error":`, `{"number":5}`}
	if len(lines) != len(want) {
		t.Fatalf("responses = %q, want one per request", lines)
	}
	for i := range want {
		if !strings.HasPrefix(lines[i], want[i]) {
			t.Errorf("response = %s, want prefix %s", lines[i], want[i])
		}
	}
}
