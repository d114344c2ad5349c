//go:build unix

package clients_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
)

// These scenarios check how each client library copes with the mistakes in docs/reference/client-mistakes.md.
// TestScenarios runs them for each language l.
//
// A scenario controls a driver d, a program that runs one holder in that language (see driver_test.go). d.send sends it
// a request, and d.do also expects the named event next. A "job" request runs work under a lease, and its Work says
// what that work does.

func (d *driver) awaitWarning(cluster *clustertest.Cluster, text string) {
	d.t.Helper()
	cluster.Eventually("a warning contains "+text, func(context.Context) bool { return strings.Contains(d.log(), text) })
}

// scenarioMistakesInWork runs work that releases its own lease, throws, or waits for its own key.
// Each key must become free without waiting for its long TTL.
func scenarioMistakesInWork(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	d.do(driverRequest{Op: "job", Key: "released", Work: "release"}, "finished")
	d.do(driverRequest{Op: "job", Key: "failed", Work: "throw"}, "error")
	require.Equal(t, "INVALID", d.do(driverRequest{Op: "job", Key: "nested", Work: "wait"}, "error").Reason, "nested wait")
	for _, key := range []string{"released", "failed", "nested"} {
		awaitFree(cluster, key)
	}
}

// scenarioShutdownInWork runs work that shuts down its own holder. That must not deadlock, and must release all keys.
func scenarioShutdownInWork(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: "other"}, "acquired")
	d.do(driverRequest{Op: "job", Key: scenarioKey, Work: "shutdown"}, "error")
	awaitFree(cluster, scenarioKey)
	c := cluster.Dial()
	cluster.Eventually("the other lease is released", func(context.Context) bool { return len(history(t, c, "other")) > 1 })
	requireKeptForMargin(t, c, "other", scenarioLongTTLMs)
	d.do(driverRequest{Op: "job", Key: "after the shutdown"}, "error")
}

// scenarioForgottenRelease waits for a key that the same holder already holds. The holder cannot know whether another
// task will release the key, so it logs a warning, and keeps waiting.
func scenarioForgottenRelease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	d.send(driverRequest{Op: "job", Key: scenarioKey})
	d.awaitWarning(cluster, "not reentrant")
	d.send(driverRequest{Op: "release", Key: scenarioKey})
	d.await("finished")
}

// wantExit makes the driver's main function return, and waits until the process has exited with 0.
func (d *driver) wantExit() {
	d.t.Helper()
	d.send(driverRequest{Op: "return"})
	require.Zero(d.t, d.awaitExit().ExitCode(), "exit code")
}

// scenarioReturnWithLease returns from main without releasing a lease. The renewals must not keep the process alive.
func scenarioReturnWithLease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	d.wantExit()
	awaitFree(cluster, scenarioKey)
}

// failRelease stops the cluster, and makes a driver fail to release scenarioKey. It returns once the lease has expired
// by the driver's clock. In the cluster, the lease was extended by an hour, so only a release can free the key.
func failRelease(t *testing.T, l language) (*driver, *clustertest.Cluster) {
	t.Helper()
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	extend(t, cluster.Dial())
	cluster.KillAll()
	localExpiry := time.After(scenarioTTLMs*time.Millisecond + 2*time.Second)
	d.do(driverRequest{Op: "release", Key: scenarioKey}, "error")
	<-localExpiry
	return d, cluster
}

// scenarioReleaseAfterOutage checks that the holder retries a failed release until the cluster is back.
func scenarioReleaseAfterOutage(t *testing.T, l language) {
	_, cluster := failRelease(t, l)
	cluster.StartAll()
	cluster.AwaitServing()
	awaitFree(cluster, scenarioKey)
}

// scenarioLostGrantBeforeOutage grants a key to the driver, but a relay r loses the responses for more than a
// TTL. The holder must not assume that the grant has expired, because the cluster clock pauses in an outage. The test
// imitates such a pause by extending the lease. Once responses arrive again, the holder must release the key.
func scenarioLostGrantBeforeOutage(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d, r := l.startRelayed(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	c := cluster.Dial()
	r.lose(responses, scenarioKey)
	began := time.Now()
	d.send(driverRequest{Op: "acquire", Key: scenarioKey})
	cluster.Eventually("the key is granted", func(context.Context) bool { return remaining(t, c, scenarioKey) > 0 })
	extend(t, c)
	require.Equal(t, "OUTCOME_UNKNOWN", d.expect("error").Reason)
	callTimeout := time.Since(began)
	<-time.After(max(callTimeout, scenarioTTLMs*time.Millisecond) + 2*time.Second) // by local time, the grant has expired
	r.heal()
	awaitFree(cluster, scenarioKey)
}

// scenarioReturnInOutage checks that the retries of a failed release do not keep the process alive.
func scenarioReturnInOutage(t *testing.T, l language) {
	d, _ := failRelease(t, l)
	d.wantExit()
}
