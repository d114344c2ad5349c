package workload_test

import (
	"bytes"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

const ms = time.Millisecond

func TestProtocolRoundTrip(t *testing.T) {
	var out bytes.Buffer
	w := reporter.New(&out)
	g := reporter.Grant{Key: "a key  with spaces ", Epoch: 7}
	w.Held(g, reporter.Span{From: 1 * ms, Until: 2 * ms})
	w.Released(g, 3*ms)
	w.Fenced(g, 4*ms)
	w.Wrote(reporter.Write{Key: g.Key, Token: 7, Seq: 9, At: 5 * ms, Accepted: true})
	w.Wrote(reporter.Write{Key: g.Key, Token: 7, Seq: 10, At: 6 * ms})
	const other = "\nlistening on :80\nwrote 1" // the last line is unterminated
	var lines []workload.Line
	var log strings.Builder
	err := workload.Scan(strings.NewReader(out.String()+"wrote 8\r\n"+other), &log, func(l workload.Line) {
		lines = append(lines, l)
	})
	want := []workload.Line{
		{Verb: "held", Grant: g, Span: reporter.Span{From: 1 * ms, Until: 2 * ms}},
		{Verb: "released", Grant: g, At: 3 * ms},
		{Verb: "fenced", Grant: g, At: 4 * ms},
		{Verb: "wrote", Grant: g, Seq: 9, At: 5 * ms, Accepted: true},
		{Verb: "wrote", Grant: g, Seq: 10, At: 6 * ms},
		{Verb: "wrote", Grant: reporter.Grant{Epoch: 8}, EpochOnly: true},
	}
	assert.Equal(t, other, log.String())
	assert.NoError(t, w.Err())
	assert.NoError(t, err)
	assert.Equal(t, want, lines, "lines of:\n%s", &out)
}

func TestInvalidLines(t *testing.T) {
	for text, wantErr := range map[string]string{
		"held 0 2 3 k":           `EPOCH is "0"`,
		"held 1 x 3 k":           `FROM is "x"`,
		"held 1 2 3":             "KEY is missing",
		"released 1 -2 k":        `"released 1 -2 k": AT is "-2"`,
		"wrote ":                 `EPOCH is ""`,
		"wrote 5 rows":           `SEQ is "rows"`,
		"wrote 1 0 2 accepted k": `SEQ is "0"`,
		"wrote 1 - 2 perhaps k":  `the decision is "perhaps"`,
	} {
		reports := 0
		err := workload.Scan(strings.NewReader(text+"\nwrote 1\n"), io.Discard, func(workload.Line) { reports++ })
		assert.ErrorContains(t, err, wantErr, "Scan(%q)", text)
		assert.Equal(t, 1, reports, "reports after %q", text)
	}
}

func FuzzScan(f *testing.F) {
	f.Add("wrote 1\nheld 1 2 3 k\nwrote 1 - 2 accepted k\n")
	f.Fuzz(func(t *testing.T, text string) {
		_ = workload.Scan(strings.NewReader(text), io.Discard, func(l workload.Line) {
			if (l.Grant.Key == "") != l.EpochOnly || l.Grant.Epoch == 0 || l.At < 0 || l.Span.From < 0 {
				t.Errorf("Scan(%q) yielded %+v, want a key, an epoch and non-negative times", text, l)
			}
		})
	})
}

// origin is when the run began on the holders' clock. The ledger subtracts it from all times.
const origin = 1 * ms

// heldLine, releasedLine and fencedLine return a holder's reports about epoch 1 of key k.
func heldLine(from, until time.Duration) workload.Line {
	line := holderLine("held", from)
	line.Span = reporter.Span{From: from, Until: until}
	return line
}

func releasedLine(at time.Duration) workload.Line { return holderLine("released", at) }
func fencedLine(at time.Duration) workload.Line   { return holderLine("fenced", at) }

func holderLine(verb string, at time.Duration) workload.Line {
	return workload.Line{Verb: verb, Grant: reporter.Grant{Key: "k", Epoch: 1}, At: at}
}

// The ledger joins "held" spans that overlap or touch into one local view. A release or a fence cuts the view short.
func TestLedgerMergesAndTruncatesViews(t *testing.T) {
	for name, c := range map[string]struct {
		lines []workload.Line
		want  []reporter.Span
	}{
		"merged": {
			lines: []workload.Line{
				heldLine(1*ms, 5*ms),
				heldLine(2*ms, 6*ms),
				heldLine(6*ms, 7*ms),
			},
			want: []reporter.Span{{From: 1 * ms, Until: 7 * ms}},
		},
		"within": {
			lines: []workload.Line{heldLine(1*ms, 9*ms), heldLine(2*ms, 6*ms)},
			want:  []reporter.Span{{From: 1 * ms, Until: 9 * ms}},
		},
		"apart": {
			lines: []workload.Line{heldLine(1*ms, 5*ms), heldLine(6*ms, 7*ms)},
			want:  []reporter.Span{{From: 1 * ms, Until: 5 * ms}, {From: 6 * ms, Until: 7 * ms}},
		},
		"released": {
			lines: []workload.Line{heldLine(1*ms, 5*ms), releasedLine(3 * ms)},
			want:  []reporter.Span{{From: 1 * ms, Until: 3 * ms}},
		},
		"fenced, late": {
			lines: []workload.Line{heldLine(1*ms, 5*ms), fencedLine(8 * ms)},
			want:  []reporter.Span{{From: 1 * ms, Until: 5 * ms}},
		},
		"resumed": {
			lines: []workload.Line{heldLine(1*ms, 5*ms), fencedLine(3 * ms), heldLine(4*ms, 9*ms)},
			want:  []reporter.Span{{From: 1 * ms, Until: 3 * ms}, {From: 4 * ms, Until: 9 * ms}},
		},
		"before it began":         {lines: []workload.Line{heldLine(3*ms, 5*ms), releasedLine(2 * ms)}, want: nil},
		"released but never held": {lines: []workload.Line{releasedLine(2 * ms)}, want: nil},
	} {
		recorder := history.NewRecorder(nil)
		ledger := workload.NewLedger(origin, recorder)
		for _, line := range c.lines {
			ledger.Take("h", line)
		}
		ledger.Close()
		var got []reporter.Span
		for _, b := range recorder.Run().LocalViews {
			if b.Holder != "h" || b.Key != "k" || b.Epoch != 1 {
				t.Errorf("%s: local view = %+v, want holder h, key k, epoch 1", name, b)
			}
			got = append(got, reporter.Span{From: b.From + origin, Until: b.Until + origin})
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: local views = %v, want %v", name, got, c.want)
		}
	}
}

func TestLedgerAssignsMissingSequenceNumbers(t *testing.T) {
	recorder := history.NewRecorder(nil)
	ledger := workload.NewLedger(origin, recorder)
	for _, at := range []time.Duration{5 * ms, 3 * ms, 4 * ms} {
		ledger.Take("h", workload.Line{Verb: "wrote", Grant: reporter.Grant{Key: "k", Epoch: 1}, At: at, Accepted: true})
	}
	ledger.Close()
	run := recorder.Run()
	require.Len(t, run.Writes, 3)
	for i, at := range []time.Duration{3 * ms, 4 * ms, 5 * ms} { // numbered in time order
		assert.Equal(t, i+1, run.Writes[i].Seq)
		assert.Equal(t, at-origin, run.Writes[i].At)
	}
}
