//go:build unix

package clients_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
)

// These scenarios check docs/reference/client-mistakes.md.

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

func scenarioShutdownInWork(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioLongTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: "other"}, "acquired")
	d.do(driverRequest{Op: "job", Key: scenarioKey, Work: "shutdown"}, "error")
	awaitFree(cluster, "other")
	awaitFree(cluster, scenarioKey)
	d.do(driverRequest{Op: "job", Key: "after the shutdown"}, "error")
}

// The holder cannot know whether another task will release the key, so the wait continues.
func scenarioForgottenRelease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	d.send(driverRequest{Op: "job", Key: scenarioKey})
	d.awaitWarning(cluster, "not reentrant")
	d.send(driverRequest{Op: "release", Key: scenarioKey})
	d.await("finished")
}

// wantExit makes the driver's main function return, and waits until the process has exited.
func (d *driver) wantExit() {
	d.t.Helper()
	d.send(driverRequest{Op: "return"})
	require.NoError(d.t, d.stdout.SetReadDeadline(time.Now().Add(clustertest.Timeout)))
	_, err := io.Copy(io.Discard, d.stdout)
	require.NoError(d.t, err, "wait for the exit")
}

func scenarioReturnWithLease(t *testing.T, l language) {
	cluster := scenarioCluster(t, 1)
	d := l.start(t, driverConfig{TTLMs: scenarioTTLMs}, cluster)
	d.do(driverRequest{Op: "acquire", Key: scenarioKey}, "acquired")
	d.wantExit()
	awaitFree(cluster, scenarioKey)
}

// failRelease returns a driver that has failed to release scenarioKey for longer than its TTL, and
// the cluster, which is down. The lease will not expire there.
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

func scenarioReleaseAfterOutage(t *testing.T, l language) {
	_, cluster := failRelease(t, l)
	cluster.StartAll()
	cluster.AwaitServing()
	awaitFree(cluster, scenarioKey)
}

// scenarioLostGrantBeforeOutage loses the responses to an acquire until the driver would consider
// the grant expired. The test extends the lease, as an outage would, so the driver must still
// release it.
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

func scenarioReturnInOutage(t *testing.T, l language) {
	d, _ := failRelease(t, l)
	d.wantExit()
}
