package containertest_test

import (
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	readme = root + "/deploy/compose/README.md"
	// pulled identifies the block that is skipped because it pulls images from a registry.
	pulled = "--profile monitoring up"
	// waitTimeout limits the wait for expected output.
	waitTimeout = 2 * time.Minute
)

// TestTour runs the README's commands in one shell and compares their output with the README,
// ignoring numbers, IDs and node names. The demo's count must never fall back, which would show a lost write.
func TestTour(t *testing.T) {
	needEngine(t)
	if out := docker(t, "ps", "--all", "--quiet", "--filter", "label=com.docker.compose.project=leasenode"); out != "" {
		t.Skip("the demo's containers already exist; remove them with: docker compose --project-name leasenode down --volumes")
	}
	t.Cleanup(func() {
		docker(t, "compose", "--file", "deploy/compose/compose.yaml", "--file", "deploy/compose/tls.yaml", "down", "--volumes", "--timeout", "1")
	})
	shell := startShell(t)
	blocks := readmeBlocks(t)
	if len(blocks) < 10 {
		t.Fatalf("found only %d code blocks in the README, want at least 10", len(blocks))
	}
	count := 0
	var printedEpochs, shownEpochs firstEpoch
	for _, b := range blocks {
		if strings.Contains(b.commands, pulled) {
			continue
		}
		t.Logf("%s", b.commands)
		if strings.Contains(b.commands, "down --volumes") {
			require.Positive(t, count, "no request was counted")
			count = 0
			printedEpochs, shownEpochs = "", ""
		}
		out, code := shell.run(t, b.commands)
		count = requireRisingCount(t, count, out)
		if b.shown == "" && code != "0" {
			t.Fatalf("exit code %s: %s", code, out)
		}
		want := normalize(shownEpochs.mask(b.shown))
		for deadline := time.Now().Add(waitTimeout); b.shown != "" && normalize(printedEpochs.mask(out)) != want; {
			if time.Now().After(deadline) {
				t.Fatalf("got:\n%s\nthe README shows:\n%s", out, b.shown)
			}
			time.Sleep(time.Second)
			out, _ = shell.run(t, b.commands)
			count = requireRisingCount(t, count, out)
		}
	}
}

// requireRisingCount checks that the demo's responses in out continue after last, and returns the
// latest count. A gap is allowed, because a request that failed may have been counted.
func requireRisingCount(t *testing.T, last int, out string) int {
	t.Helper()
	for _, match := range regexp.MustCompile(`replica-\d epoch \d+ request (\d+)`).FindAllStringSubmatch(out, -1) {
		t.Log(match[0])
		count, err := strconv.Atoi(match[1])
		require.NoError(t, err)
		require.Greater(t, count, last, "an acknowledged write was lost")
		last = count
	}
	return last
}

// firstEpoch is the first epoch in the responses of a cluster's demo. It comes from the clock.
type firstEpoch string

// mask replaces that epoch in text with a word, which shows after [normalize] that the tenant has not moved.
func (f *firstEpoch) mask(text string) string {
	return regexp.MustCompile(`epoch \d+`).ReplaceAllStringFunc(text, func(epoch string) string {
		if *f == "" {
			*f = firstEpoch(epoch)
		}
		if epoch == string(*f) {
			return "first epoch"
		}
		return epoch
	})
}

func TestFirstEpochShowsAMove(t *testing.T) {
	var f firstEpoch
	require.Equal(t, "first epoch, first epoch", f.mask("epoch 17, epoch 17"))
	require.Equal(t, "epoch 18, first epoch", f.mask("epoch 18, epoch 17"))
}

// block is a README command block and its expected output, if any.
type block struct{ commands, shown string }

func readmeBlocks(t *testing.T) []block {
	t.Helper()
	text, err := os.ReadFile(readme)
	require.NoError(t, err)
	var blocks []block
	for _, fence := range regexp.MustCompile("(?ms)^```(sh|text)\n(.*?)^```$").FindAllStringSubmatch(string(text), -1) {
		if fence[1] == "sh" {
			blocks = append(blocks, block{commands: fence[2]})
		} else {
			blocks[len(blocks)-1].shown = fence[2]
		}
	}
	return blocks
}

// normalize masks what varies between runs: IDs, numbers, node names, column widths and line
// order.
func normalize(text string) string {
	for _, r := range []struct{ pattern, by string }{
		{`(?m)^(latency|slow|problem) .*\n`, ""}, // they depend on timing
		{`-dev\+\S+`, "-dev"},                    // the commit
		{`\b[0-9a-f]{12,32}\b`, "ID"}, {`\bn[1-3]\b`, "NODE"}, {`[0-9]+`, "0"}, {`[ \t\r]+`, " "}, {`(?m) $`, ""},
	} {
		text = regexp.MustCompile(r.pattern).ReplaceAllString(text, r.by)
	}
	lines := strings.Split(strings.TrimSpace(text), "\n")
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func TestNormalize(t *testing.T) {
	const shown = "leader   n1\nn1    leader    yes      108      7f523a7fbfef  n1:7201\nn2    follower  yes      107      7f523a7fbfef  n2:7201\n"
	for text, same := range map[string]bool{
		"leader   n2\r\nn1  follower  yes  9     000000000000  n1:7201\r\nn2  leader    yes  10    000000000000  n2:7201\r\n\n": true,
		"leader   n2\nn1  follower  yes  9     000000000000  n1:7201\n":                                                         false,
		"leader   n2\nn1  -  down  -  -  -\nn2  leader    yes  10    000000000000  n2:7201\n":                                   false,
		strings.Replace(shown, "follower", "learner", 1):                                                                        false,
	} {
		if (normalize(text) == normalize(shown)) != same {
			t.Errorf("want match = %v for\n%s", same, text)
		}
	}
}
