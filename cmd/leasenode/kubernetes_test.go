package main

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/kube"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover "leasenode kubernetes setup", the Helm chart's Job that creates, restores or shrinks a cluster.
//
// The Job must never create a cluster that repeats the epochs of a lost one. So before it creates a cluster, it notes
// the cluster's ID in a ConfigMap, the "record". The key of that note is the cluster's origin, and each origin may
// create only one cluster:
//
//	init              the first installation
//	restore.FILE      a restore of that backup
//	restore-empty.ID  a replacement for the lost cluster ID, without a backup
//
// A restore without a backup starts its epochs above the current time in microseconds, or above --jump N if that is
// higher. That must exceed --epoch-floor, above which the lost cluster's epochs started. The record also notes each
// jump, under the key jump.N, because a second cluster with the same jump could repeat epochs.

// fakeRelease plays both the Kubernetes API server and the leasenode cluster. It only logs the changes that it is
// asked for. A cluster that is created on its volumes gets the ID "new".
type fakeRelease struct {
	fakeCluster
	job    string            // the setup Job that the StatefulSet names
	record map[string]string // nil if there is no ConfigMap
	fails  string            // the change that fails

	mu      sync.Mutex
	changes []string
	floor   uint64 // of the cluster that was created
}

func (f *fakeRelease) change(what string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if what == f.fails {
		return lease.ErrUnavailable
	}
	f.changes = append(f.changes, what)
	return nil
}

func (f *fakeRelease) Init(_ context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if req.DryRun {
		return lease.InitResult{ClusterID: "new"}, protocol.ValidateInit(req)
	}
	f.floor = req.EpochFloor
	return lease.InitResult{}, f.change(fmt.Sprintf("init %s restore=%t", req.ExpectedID, req.AwaitRestore))
}

// Settings is the first call of a restore without a backup. It logs that the restore has begun, and ends it there.
func (f *fakeRelease) Settings(context.Context) (map[string]uint64, error) {
	return nil, errors.Join(f.change("restore"), lease.ErrUnavailable)
}

func (f *fakeRelease) ChangeMember(_ context.Context, c lease.MemberChange) error {
	return f.change(fmt.Sprint(c.Action, " ", c.ID))
}

// ServeHTTP plays Kubernetes. It serves the StatefulSet, deletes volumes, and patches or returns the record.
func (f *fakeRelease) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	object := struct{ Data map[string]string }{} // the body of the response, unless a case returns
	switch {
	case strings.Contains(r.URL.Path, "statefulsets"):
		fmt.Fprintf(w, `{"metadata": {"annotations": {"leasenode/setup-job": %q}}}`, f.job)
		return
	case r.Method == http.MethodDelete: // of a volume
		_ = f.change("delete " + path.Base(r.URL.Path))
	case r.Method == http.MethodPatch: // adds an entry to the record
		err := json.NewDecoder(r.Body).Decode(&object)
		if err == nil {
			err = f.change(fmt.Sprint("record ", object.Data))
		}
		if err != nil {
			w.WriteHeader(http.StatusConflict)
		}

	// Any other request reads the record, which is unreadable, missing or present.
	case f.fails == "read":
		w.WriteHeader(http.StatusForbidden)
	case f.record == nil:
		http.Error(w, `{"reason": "NotFound"}`, http.StatusNotFound)
		return
	default:
		object.Data = f.record
	}
	_ = json.NewEncoder(w).Encode(object)
}

// setup returns a setup Job that talks only to f.
func (f *fakeRelease) setup(t *testing.T) *releaseSetup {
	t.Helper()
	server := httptest.NewTLSServer(f)
	dir := t.TempDir()
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	require.NoError(t, errors.Join(os.WriteFile(filepath.Join(dir, "ca.crt"), ca, 0o600), os.WriteFile(filepath.Join(dir, "token"), nil, 0o600)))
	dial := func([]string, ...client.Option) (clusterClient, error) { return f, nil }
	return &releaseSetup{
		app:     &app{stdout: io.Discard, stderr: io.Discard, dial: dial, timeout: time.Minute},
		release: kube.Release{Server: server.Listener.Addr().String(), Credentials: dir, Namespace: "default", Name: "n"},
		options: backup.Options{Now: time.Now(), HoldOff: new(time.Hour)},
	}
}

// TestKubernetesSetupChanges runs one attempt of the Helm chart's setup Job in each situation, and compares the changes
// that it makes. "old" and "second" are the IDs of earlier clusters, and "new" is that of the current volumes.
//
// For example, "record map[init:new], init new restore=false" means that the Job has added init=new to the record, and
// has then initialized the cluster "new", which does not wait for a restore.
//
// A case sets only what differs from a first installation: empty volumes, no record, and no flags. An attempt can
// succeed, fail with an error after which the Job tries again, or fail permanently. The test does not distinguish the
// first two: it checks only the changes, and whether the failure is permanent.
func TestKubernetesSetupChanges(t *testing.T) {
	type record = map[string]string
	running := client.Status{ClusterID: "new", Leader: "n-0", MaxKeys: 1, Members: []client.Member{{ID: "n-0", Healthy: true}}}
	restoring := running
	restoring.Restoring = true
	for name, c := range map[string]struct {
		// The situation.
		status client.Status // zero if the volumes are empty
		record record        // the ConfigMap: cluster IDs, by how each was created
		job    string        // set if the StatefulSet names another Job
		fails  string        // the change that fails, or "read" for reading the record

		// The Job's flags.
		file, lost  string // --restore and --restore-empty
		surplus     int    // how many pods a scale-down has removed
		floor, jump uint64 // --epoch-floor and --jump; 1<<59 is far ahead of the clock
		noHoldOff   bool   // omits --hold-off

		// The expected result.
		want      string // the changes, in order
		permanent bool   // the Job must fail without a retry
	}{
		"first install":         {want: "record map[init:new], init new restore=false"},
		"record is unreadable":  {fails: "read"},
		"record is not written": {fails: "record map[init:new]"},
		"crash after recording": {
			record: record{"init": "new"},
			want:   "record map[init:new], init new restore=false",
		},
		// If the ConfigMap exists at all, there has been a cluster, so empty volumes are no first installation.
		"volumes lost":           {record: record{"init": "old"}, permanent: true},
		"record without entries": {record: record{}, permanent: true},

		"record lost":  {status: running, want: "record map[init:new]"},
		"upgrade":      {status: running, record: record{"init": "new"}},
		"outdated Job": {job: "other"},
		"restore": {
			lost:   "old",
			record: record{"init": "old"},
			want:   "record map[restore-empty.old:new], init new restore=true",
		},
		"missing backup":   {file: "gone", permanent: true},
		"missing hold-off": {lost: "old", noHoldOff: true, record: record{"init": "old"}, permanent: true},
		// The values of a finished restore must not fail an upgrade.
		"leftover without a hold-off": {status: running, lost: "old", noHoldOff: true, record: record{"restore-empty.old": "new"}},
		"interrupted restore": {
			status: restoring,
			lost:   "old",
			record: record{"restore-empty.old": "new"},
			want:   "restore",
		},
		// The cluster waits for a restore that the flags no longer ask for.
		"abandoned restore": {status: restoring, record: record{"restore.gone": "new"}, permanent: true},
		// A Helm rollback has brought back the flags of an earlier cluster's restore.
		"rollback in a restore": {
			status:    restoring,
			lost:      "old",
			record:    record{"restore-empty.old": "second", "restore.newer": "new"},
			permanent: true,
		},
		// The clock is below the floor, so only a jump can put the new epochs above it.
		"restore below the floor": {lost: "old", floor: 1 << 59, permanent: true},
		"jump above the floor": {
			lost:  "old",
			floor: 1 << 59,
			jump:  1 << 60,
			want:  "record map[jump.1152921504606846976:new], record map[restore-empty.old:new], init new restore=true",
		},
		// The lost cluster had a jump of 7, so its replacement needs a higher one.
		"reused jump": {lost: "second", jump: 7, record: record{"jump.7": "second"}, permanent: true},
		"lower jump":  {lost: "second", jump: 6, record: record{"jump.7": "second"}, permanent: true},
		"no jump":     {lost: "second", record: record{"jump.7": "second"}, permanent: true},
		// The values can change after the cluster was created.
		"jump dropped in a restore": {status: restoring, lost: "second", record: record{"jump.7": "second"}, permanent: true},
		"jump added in a restore": {
			status: restoring,
			lost:   "old",
			jump:   7,
			record: record{"restore-empty.old": "new"},
			want:   "record map[jump.7:new], restore",
		},
		// A jump that has had no effect must not block later restores.
		"jump of a failed restore": {status: running, lost: "old", jump: 7, record: record{}, want: "restore"},
		"invalid jump": {
			status:    restoring,
			lost:      "old",
			jump:      1<<64 - 1,
			record:    record{"restore-empty.old": "new"},
			permanent: true,
		},
		// The restore is done, so the Job does not need its file, and changes nothing.
		"sync after restore": {status: running, file: "gone", record: record{"restore.gone": "new"}},
		// This origin has already created the cluster "second".
		"restored volumes lost": {lost: "old", record: record{"restore-empty.old": "second"}, permanent: true},
		"shrink": {
			status:  running,
			record:  record{},
			surplus: 2,
			want:    "remove n-3, remove n-4, delete data-n-3, delete data-n-4",
		},
		"shrink without a quorum": {
			status:  running,
			record:  record{},
			surplus: 2,
			fails:   "remove n-4",
			want:    "remove n-3",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeRelease{status: c.status, job: c.job, record: c.record, fails: c.fails}
			s := f.setup(t)
			s.file = c.file
			s.lostCluster = c.lost
			s.replicas = maxReplicas - c.surplus
			s.epochFloor = c.floor
			s.options.Jump = c.jump
			if c.noHoldOff {
				s.options.HoldOff = nil
			}
			err := s.attempt(t.Context(), f)
			f.mu.Lock()
			defer f.mu.Unlock()
			assert.Equal(t, c.want, strings.Join(f.changes, ", "), "changes")
			assert.Equal(t, c.permanent, exitCode(err) == exitUsage, fmt.Sprintf("%v: permanent", err))
		})
	}
}

// Without a record, the Job cannot tell a first installation from the loss of the namespace.
func TestKubernetesSetupStartsAboveTheClock(t *testing.T) {
	now := time.Now()
	for floor, want := range map[uint64]uint64{0: uint64(now.UnixMicro()), 5000: uint64(now.UnixMicro()), 1 << 59: 1 << 59} {
		f := new(fakeRelease)
		s := f.setup(t)
		s.epochFloor = floor
		s.options.Now = now
		require.NoError(t, s.initialize(t.Context(), f))
		assert.Equal(t, want, f.floor, "with --epoch-floor %d", floor)
	}
}

// The first log entry sets MaxKeys, and says whether the cluster waits for a restore. Here a follower has applied it,
// but the leader has not. The Job must reject the leader's status, which wrongly shows no restore.
func TestKubernetesSetupWaitsForTheLeadersFirstEntry(t *testing.T) {
	beforeEntry := client.Status{ClusterID: "new", Leader: "n-0", Members: []client.Member{{ID: "n-0", Healthy: true}}}
	afterEntry := beforeEntry
	afterEntry.MaxKeys = 1
	afterEntry.Restoring = true
	leader := &fakeRelease{status: beforeEntry}
	follower := fakeCluster{status: afterEntry}

	// The Job asks the follower who the leader is, and then dials the leader.
	if got, err := leader.setup(t).leaderStatus(t.Context(), follower); err == nil {
		t.Errorf("accepted a status with Restoring = %t", got.Restoring)
	}
}

func TestKubernetesJoinResumesPromotion(t *testing.T) {
	f := &fakeRelease{status: client.Status{ClusterID: "new"}}
	require.NoError(t, f.setup(t).joinCluster(t.Context(), f, client.Member{ID: "n-3"}))
	assert.Equal(t, "promote n-3", strings.Join(f.changes, ", "), "changes")
}

func TestKubernetesJoinWaitsForSetup(t *testing.T) {
	f := &fakeRelease{fails: "replace n-0"}
	if err := f.setup(t).joinCluster(t.Context(), f, client.Member{ID: "n-0"}); err == nil || !strings.Contains(err.Error(), "setup Job") {
		t.Errorf("joinCluster = %v, want a reference to the setup Job", err)
	}
}

// usedCluster rejects every restore.
type usedCluster struct{ fakeCluster }

func (usedCluster) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, &lease.RestoreError{Problem: "restore into a new cluster (leasenode init --restore)"}
}

// The cluster suggests "leasenode init", which would bypass the record.
func TestKubernetesRejectedRestoreAdvisesAgainstInit(t *testing.T) {
	s := new(fakeRelease).setup(t)
	s.lostCluster = "old"
	err := s.ensureRestored(t.Context(), usedCluster{}, client.Status{ClusterID: "new"})
	assert.ErrorContains(t, err, `do not run "leasenode init"`)
	assert.Equal(t, exitUsage, exitCode(err))
}
