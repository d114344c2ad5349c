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
	c.Flags = func(node int) []string { return []string{"--priority", strconv.Itoa(10 * node)} }
	c.StartAll()
	c.AwaitServing()
	p := open(t, "http://"+c.Endpoints()[0]+"/", desktop())
	p.goTo("#/cluster")
	p.await("the priorities are shown",
		`[...document.querySelectorAll('td[data-title=Priority]')].map((td) => td.textContent).join() === '0,10,20'`)
	if *screenshots != "" {
		p.screenshot(filepath.Join(*screenshots, "priorities.png"))
	}
}
