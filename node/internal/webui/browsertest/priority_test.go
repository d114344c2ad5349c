package browsertest

import (
	"path/filepath"
	"strconv"
	"testing"

	"github.com/leasenode/leasenode/internal/test/clustertest"
)

func TestClusterViewShowsPriorities(t *testing.T) {
	chromium(t)
	c := clustertest.New(t, programs.Leasenode(t), 3)
	c.Flags = func(node int) []string { return []string{"--priority", strconv.Itoa(node / 2 * 20)} }
	c.StartAll()
	c.AwaitServing()
	p := open(t, "http://"+c.Endpoints()[0]+"/", desktop())
	p.goTo("#/cluster")
	const priorities = "td[data-title=Priority]"
	p.awaitTexts(priorities, "0", "0", "20")

	// Only a node that is up reports its priority.
	c.Kill(2)
	p.awaitTexts(priorities, "0", "0", "20 (last known)")
	if *screenshots != "" {
		p.screenshot(filepath.Join(*screenshots, "priorities.png"))
	}
	p.load("#/cluster")
	p.awaitTexts(priorities, "0", "0", "unknown")
}
