package crashtest_test

import (
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// All nodes are repeatedly killed together under load. They must converge and lose no acknowledged grant.
func TestAcknowledgedGrantsSurviveKillOfAllNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for round := range testsize.Pick(20, 2) {
		l := c.startLoad(fmt.Sprintf("round%d", round), 16)
		l.waitFor(testsize.Pick(200, 100))
		c.KillAll()
		acked := l.end()
		c.StartAll()
		c.AwaitServing()
		c.checkDurable(acked)
		c.AwaitAgreement()
	}
}
