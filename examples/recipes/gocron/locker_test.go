package main

import (
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/testcluster"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runJob schedules the job on a new replica, and returns "ran" or the code of the lock error.
func runJob(t *testing.T, cluster *testcluster.Cluster, atLeast time.Duration) lease.Code {
	t.Helper()
	h, err := holder.New(cluster.Client(), holder.Config{Owner: uuid.NewString(), TTL: time.Minute})
	must(t, err)
	defer h.Close()
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker{holder: h, atLeast: atLeast}))
	must(t, err)
	defer func() { must(t, scheduler.Shutdown()) }()
	outcome := make(chan lease.Code, 1)
	_, err = scheduler.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()),
		gocron.NewTask(func() { outcome <- "ran" }), gocron.WithName("report"),
		gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { outcome <- lease.CodeOf(err) })))
	must(t, err)
	scheduler.Start()
	select {
	case got := <-outcome:
		return got
	case <-time.After(time.Minute):
		t.Fatal("the job neither ran nor was skipped")
		return ""
	}
}

func TestLateReplicasSkipTheRound(t *testing.T) {
	cluster := testcluster.New(t, 1)
	for i, want := range []lease.Code{"ran", lease.CodeHeld, lease.CodeHeld} {
		if got := runJob(t, cluster, 10*time.Minute); got != want {
			t.Errorf("replica %d: got %q, want %q", i, got, want)
		}
	}
}

func TestOutageSkipsTheRound(t *testing.T) {
	cluster := testcluster.New(t, 1)
	cluster.Stop(0)
	if runJob(t, cluster, 200*time.Millisecond) == "ran" {
		t.Error("the job ran without a lease")
	}
}
