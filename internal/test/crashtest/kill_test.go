package crashtest_test

import (
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// All nodes are killed at the same moment under load and started again, some times:
// every acknowledged grant is there, each epoch was granted once, and the nodes agree.
func TestNothingAcknowledgedIsLostWhenAllAreKilled(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for round := range testsize.Pick(20, 2) {
		l := c.startLoad(fmt.Sprintf("round%d", round), 16)
		l.waitFor(testsize.Pick(200, 100))
		c.KillAll()
		acked := l.end()
		c.StartAll()
		c.AwaitServing()
		c.checkKept(acked)
		c.AwaitAgreement()
	}
}
