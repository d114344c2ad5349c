package guidetest

import (
	"strings"
	"sync/atomic"
)

type guide struct{ blocks []*block }

// block is a fenced code block.
type block struct {
	heading, text string
	used          atomic.Bool
}

func parseGuide(markdown string) *guide {
	var (
		g       guide
		heading string
		open    *block
	)
	for line := range strings.Lines(markdown) {
		switch fence := strings.HasPrefix(strings.TrimSpace(line), "```"); {
		case fence && open == nil:
			open = &block{heading: heading}
			g.blocks = append(g.blocks, open)
		case fence:
			open = nil
		case open != nil:
			open.text += line
		case strings.HasPrefix(line, "#"):
			heading = strings.Trim(line, "# \n")
		}
	}
	return &g
}

// block returns the first block under heading that contains keyword, and marks it as used.
func (t terminal) block(heading, keyword string) string {
	t.Helper()
	for _, b := range t.guide.blocks {
		if b.heading == heading && strings.Contains(b.text, keyword) {
			b.used.Store(true)
			return b.text
		}
	}
	t.Fatalf("the guide has no block with %q under %q", keyword, heading)
	return ""
}

// follow executes a block, and returns its output.
func (t terminal) follow(heading, keyword string) string {
	t.Helper()
	return t.sh(t.block(heading, keyword))
}

// inline returns a command that the guide has in its text.
func (t terminal) inline(command string) string {
	t.Helper()
	if !strings.Contains(t.read("deploy/kubernetes/README.md"), "`"+command+"`") {
		t.Fatalf("the guide does not mention %q", command)
	}
	return command
}

func testEveryBlockRan(t terminal) {
	for _, b := range t.guide.blocks {
		if !b.used.Load() {
			t.Errorf("no test ran this block under %q:\n%s", b.heading, b.text)
		}
	}
}
