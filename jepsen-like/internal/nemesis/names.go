package nemesis

import (
	"fmt"
	"strconv"
	"strings"
)

func nodeName(node int) string     { return "n" + strconv.Itoa(node+1) }
func holderName(holder int) string { return "h" + strconv.Itoa(holder+1) }

// targetNames returns the names of what a step affects, for the history. An empty nodes means all nodes.
func targetNames(step Step, nodes []int, nodeCount int) []string {
	if step.Kind == PauseHolder {
		return []string{holderName(step.Holder)}
	}
	var names []string
	for _, node := range nodes {
		names = append(names, nodeName(node))
	}
	if len(nodes) == 0 {
		for node := range nodeCount {
			names = append(names, nodeName(node))
		}
	}
	return names
}

// detail formats a step's parameters, other than its kind and targets.
func detail(step Step) string {
	var parts []string
	for _, p := range []struct {
		set    bool
		format string
		value  any
	}{
		{step.Every > 0, "every %v", step.Every},
		{step.Link.Delay > 0, "delay %v", step.Link.Delay},
		{step.Link.Jitter > 0, "jitter %v", step.Link.Jitter},
		{step.Link.BytesPerSecond > 0, "%d bytes/s", step.Link.BytesPerSecond},
		{step.Link.ResetEvery > 0, "reset every %v", step.Link.ResetEvery},
		{step.Link.MTU > 0, "MTU %d bytes", step.Link.MTU},
		{step.Clock.Rate != 0, "drift %+.3g%%", 100 * step.Clock.Rate},
		{step.Clock.Jump > 0, "jump %v", step.Clock.Jump},
		{step.Disk.Delay() > 0, "write delay %v", step.Disk.Delay()},
	} {
		if p.set {
			parts = append(parts, fmt.Sprintf(p.format, p.value))
		}
	}
	return strings.Join(parts, ", ")
}
