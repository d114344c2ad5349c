package fsm_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// A backup is restored through the log, in three kinds of step, which all carry the ID of the restore:
//
//	{ID, Begin}    sets the "base epoch", above which all keys continue
//	{ID, Records}  adds keys; After is the last key of the previous step
//	{ID}           finishes the restore
//
// Acquires are then still rejected for a "hold-off", in which the old cluster's leases run out.
//
// m is a state machine from harness_test.go. m.do applies mutations as one log entry. Each entry gets the time m.since,
// so a test advances the clock by setting that field. m.restored() returns a copy of m, made through a raft snapshot.

var listAll = query.List{Limit: 1000}

// The positions of the steps in the result of restoreSteps.
const (
	beginStep = iota
	recordsStep
	finishStep
)

// restoreSteps returns the steps of a complete restore of two keys.
func restoreSteps() []fsm.RestoreStep {
	return []fsm.RestoreStep{
		{ID: "r", Begin: &fsm.RestoreBegin{
			BaseEpoch: 1000, LongestTTL: time.Minute, Keys: 2, HoldOff: time.Minute,
			Settings: fsm.Settings{
				MaxKeys:           1,
				MaxSessions:       5,
				HistoryGrants:     2,
				HistoryRenewals:   3,
				HistoryOperations: 4,
				MaxTTL:            86_400_000,
				EntryVersion:      3,
			},
		}},
		{ID: "r", Records: []lease.Record{
			{Key: "a", Owner: "x", Epoch: 300, ForgottenAtEpoch: 7, Attributes: map[string]string{"addr": "h:1"}},
			{Key: "b", Owner: "y", Epoch: 4},
		}},
		{ID: "r"}, // finish
	}
}

func (m *machine) step(s fsm.RestoreStep) any {
	return m.log(fsm.EncodeRestore(m.stamp(), fsm.EncodeRestoreStep(s)))
}

func (m *machine) mustStep(s fsm.RestoreStep) lease.RestoreProgress {
	m.t.Helper()
	result := m.step(s)
	p, ok := result.(lease.RestoreProgress)
	if !ok {
		m.t.Fatalf("step(%+v) = %v, want progress", s, result)
	}
	return p
}

// The test restores two keys, one at a time, and finishes at 1 s. Acquires are rejected until the hold-off of a
// minute ends, at 61 s. All keys then continue above the base epoch of 1000.
func TestRestoreInSteps(t *testing.T) {
	steps := restoreSteps()
	m := openMachine(t, fsm.Settings{})
	acquireNow := func(key string) error { return m.do(acquire(key, "z", "", time.Hour))[0].Err }
	// rejected checks that acquires fail, and report the remaining hold-off. That is 0 until the restore finishes.
	rejected := func(remaining time.Duration) {
		t.Helper()
		for _, key := range []string{"a", "b", "new"} {
			if err, ok := errors.AsType[*lease.RestoringError](acquireNow(key)); !ok || err.Remaining != remaining {
				t.Errorf("acquire(%s) = %v, want a RestoringError with the remaining hold-off", key, err)
			}
		}
	}

	// Begin, and restore only the first key, "a". Each step returns the progress so far.
	if got, want := m.mustStep(steps[beginStep]), (lease.RestoreProgress{BaseEpoch: 1000}); got != want {
		t.Errorf("progress after begin = %+v, want only the base epoch", got)
	}
	rejected(0)
	one := fsm.RestoreStep{ID: "r", Records: steps[recordsStep].Records[:1]}
	if got, want := m.mustStep(one), (lease.RestoreProgress{LastKey: "a", Keys: 1, BaseEpoch: 1000}); got != want {
		t.Errorf("progress after one record = %+v, want 1 key", got)
	}

	// Continue on a copy, to show that the progress survives a raft snapshot. Then repeat both steps, and send one that
	// skips "b". None of them changes anything, and each response says to resume after "a".
	m = m.restored()
	for _, s := range []fsm.RestoreStep{
		steps[beginStep],
		one,
		{ID: "r", After: "b", Records: []lease.Record{{Key: "c", Owner: "x", Epoch: 9}}},
	} {
		if got, want := m.mustStep(s), (lease.RestoreProgress{LastKey: "a", Keys: 1, BaseEpoch: 1000}); got != want {
			t.Errorf("step(%+v) = %+v, want unchanged progress", s, got)
		}
	}

	// The restore cannot finish until it has the second key.
	if err, _ := m.step(steps[finishStep]).(error); lease.CodeOf(err) != lease.CodeRestoreRejected {
		t.Errorf("premature finish = %v, want a RestoreError", err)
	}
	m.mustStep(fsm.RestoreStep{ID: "r", After: "a", Records: steps[recordsStep].Records[1:]})
	rejected(0)

	// Finish at 1 s, which starts the hold-off. A repeated finish gets the same response. At 60 s, one second is left.
	m.since = time.Second
	for range 2 {
		if got, want := m.mustStep(steps[finishStep]), (lease.RestoreProgress{LastKey: "b", Keys: 2, BaseEpoch: 1000, Finished: true, HoldOff: time.Minute}); got != want {
			t.Errorf("progress after finish = %+v, want 2 keys and a hold-off of 1m", got)
		}
	}
	m = m.restored() // the hold-off must survive a snapshot too
	m.since = time.Minute
	rejected(time.Second)

	// The hold-off is over. Key "a" is free, and its epoch has risen from 300 in the backup to the base epoch.
	m.since = time.Minute + time.Second
	a := lease.Record{
		Key:              "a",
		Owner:            "x",
		Epoch:            1000,
		LeaseUntil:       instant(0),
		ForgottenAtEpoch: 7,
		Attributes:       map[string]string{"addr": "h:1"},
	}
	if got := m.get("a").Record; !reflect.DeepEqual(got, a) {
		t.Errorf("restored record = %+v, want a free key at the base epoch", got)
	}
	if h := m.history("a", 10); len(h) != 1 || h[0].Op != lease.OpRestore || h[0].Epoch != 1000 || h[0].Owner != "x" {
		t.Errorf("history = %v, want one restore at epoch 1000", h)
	}
	for key, epoch := range map[string]uint64{"a": 1001, "b": 1001} {
		if got := m.mustApply(acquire(key, "z", "", time.Hour)).Record.Epoch; got != epoch {
			t.Errorf("acquire(%s) granted epoch %d, want 1001", key, got)
		}
	}

	// The settings came with the backup, and allow only one key. A new key is granted once that limit is raised.
	if err := acquireNow("new"); lease.CodeOf(err) != lease.CodeExhausted {
		t.Errorf("acquire(new) = %v, want EXHAUSTED", err)
	}
	m.log(fsm.EncodeChanges(map[string]uint64{"max-keys": 9}))
	if got := m.mustApply(acquire("new", "z", "", time.Hour)).Record.Epoch; got != 1001 {
		t.Errorf("acquire(new) granted epoch %d, want 1001", got)
	}
	_, err := m.Verify()
	assert.NoError(t, err)
	if other := m.restored(); !bytes.Equal(other.snapshot(), m.snapshot()) {
		t.Error("state changed in a snapshot round trip")
	}
}

func TestEndHoldOff(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	end := fsm.RestoreStep{EndHoldOff: true}
	steps := restoreSteps()
	for i, s := range steps {
		if _, rejected := m.step(end).(*lease.RestoreError); !rejected {
			t.Errorf("EndHoldOff was accepted after %d steps, want a RestoreError", i)
		}
		if left, restoring := m.Restoring(); left != 0 || restoring != (i > 0) {
			t.Errorf("after %d steps: Restoring() = %v, %v; want no hold-off yet", i, left, restoring)
		}
		m.mustStep(s)
	}
	if left, restoring := m.Restoring(); left != time.Minute || !restoring {
		t.Errorf("Restoring() = %v, %v; want 1m, true", left, restoring)
	}
	// Retrying the request or the restore does not restart the hold-off.
	for _, s := range append([]fsm.RestoreStep{end, end}, steps...) {
		if got := m.mustStep(s); !got.Finished || got.HoldOff != 0 {
			t.Errorf("step(%+v) = %+v, want finished without a hold-off", s, got)
		}
	}
	m.restored().mustApply(acquire("a", "z", "", time.Hour))
}

func TestRestoreRejections(t *testing.T) {
	steps := restoreSteps()
	reject := func(m *machine, s fsm.RestoreStep, text string) {
		t.Helper()
		before := m.get("a").Record
		if err, ok := m.step(s).(*lease.RestoreError); !ok || !strings.Contains(err.Problem, text) {
			t.Errorf("step() = %v, want an error containing %q", err, text)
		}
		if after := m.get("a").Record; !reflect.DeepEqual(before, after) {
			t.Errorf("rejected step changed %v to %v", before, after)
		}
	}
	used := openMachine(t, fsm.Settings{})
	used.mustApply(acquire("a", "x", "", time.Second))
	reject(used, steps[beginStep], "has granted leases")
	// Even without any record left, the cluster remembers that it has used epochs.
	used.mustApply(release("a", "x", 1))
	used.mustApply(retire("a", lease.RetireFree, ""))
	reject(used, steps[beginStep], "has granted leases")

	m := openMachine(t, fsm.Settings{})
	reject(m, steps[recordsStep], "has not started")
	reject(m, steps[finishStep], "has not started")
	m.mustStep(steps[beginStep])
	other := steps[beginStep]
	other.ID = "other"
	reject(m, other, "another restore is in progress")
	reject(m, fsm.RestoreStep{ID: "r", Records: []lease.Record{{Key: "a", Owner: "x", Epoch: 1000}}}, "must be below")
	m.mustStep(steps[recordsStep])
	if err := m.do(retire("b", lease.RetireFree, ""))[0].Err; lease.CodeOf(err) != lease.CodeKeyInUse {
		t.Errorf("retire during a restore = %v, want an InUseError", err)
	}
	m.mustStep(steps[finishStep])
	reject(m, other, "was already restored")
}

func TestRestoreStepValidation(t *testing.T) {
	begin := func(change func(*fsm.RestoreBegin)) fsm.RestoreStep {
		s := restoreSteps()[0]
		change(s.Begin)
		return s
	}
	// Each of these steps is invalid. The "floor" is a record's ForgottenAtEpoch, which must not exceed its Epoch.
	for name, s := range map[string]fsm.RestoreStep{
		"no id":              {},
		"a long id":          {ID: strings.Repeat("i", 65)},
		"no base epoch":      begin(func(b *fsm.RestoreBegin) { b.BaseEpoch = 0 }),
		"high base epoch":    begin(func(b *fsm.RestoreBegin) { b.BaseEpoch = fsm.MaxBase + 1 }),
		"a long hold-off":    begin(func(b *fsm.RestoreBegin) { b.HoldOff = fsm.MaxHoldOff + 1 }),
		"keys reversed":      {ID: "r", Records: []lease.Record{{Key: "b", Owner: "x", Epoch: 1}, {Key: "a", Owner: "x", Epoch: 1}}},
		"key not past After": {ID: "r", After: "b", Records: []lease.Record{{Key: "b", Owner: "x", Epoch: 1}}},
		"no owner":           {ID: "r", Records: []lease.Record{{Key: "b", Epoch: 1}}},
		"no epoch":           {ID: "r", Records: []lease.Record{{Key: "b", Owner: "x"}}},
		"a high floor":       {ID: "r", Records: []lease.Record{{Key: "b", Owner: "x", Epoch: 1, ForgottenAtEpoch: 2}}},
		"too large":          {ID: "r", Records: manyRecords(2000)},
	} {
		if _, err := fsm.DecodeRestoreStep(fsm.EncodeRestoreStep(s)); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("DecodeRestoreStep(%s) = %v, want INVALID", name, err)
		}
	}
	for _, s := range restoreSteps() {
		if got, err := fsm.DecodeRestoreStep(fsm.EncodeRestoreStep(s)); err != nil || !reflect.DeepEqual(got, s) {
			t.Errorf("DecodeRestoreStep() = %+v, %v; want %+v", got, err, s)
		}
	}
}

func manyRecords(n int) []lease.Record {
	records := make([]lease.Record, n)
	for i := range records {
		records[i] = lease.Record{Key: fmt.Sprintf("%0500d", i), Owner: "x", Epoch: 1}
	}
	return records
}

// The test backs up a random log at a random point, and restores it. Every new epoch must exceed
// those that the old cluster granted, before or after the backup.
func TestRestoreNeverReusesEpochs(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		logs, _ := drawLog(rt)
		old := newMachine(t)
		saved := rapid.IntRange(1, len(logs)).Draw(rt, "backup after")
		var backup []byte
		// The highest epoch that the old cluster has granted, by key.
		tokens := map[string]uint64{}
		for i, log := range logs {
			outcomes, _ := old.Apply(log).([]protocol.Outcome)
			for _, o := range outcomes {
				tokens[o.Result.Record.Key] = max(tokens[o.Result.Record.Key], o.Result.Record.Epoch)
			}
			if i+1 == saved {
				backup = old.backup()
			}
		}
		b, records := readBackup(t, backup)
		m := openMachine(t, fsm.Settings{})
		// drawLog puts at most five mutations in an entry, so each entry after the backup raised an epoch by at most 5.
		begin := &fsm.RestoreBegin{
			BaseEpoch: max(b.BaseEpoch, b.HighestEpoch) + 5*uint64(len(logs)-saved) + 1,
			Keys:      b.Keys,
			Settings:  b.Settings,
		}
		m.mustStep(fsm.RestoreStep{ID: "r", Begin: begin})
		if len(records) > 0 {
			m.mustStep(fsm.RestoreStep{ID: "r", Records: records})
		}
		m.mustStep(fsm.RestoreStep{ID: "r"}) // finish
		m.log(fsm.EncodeChanges(map[string]uint64{"max-keys": 100}))
		for key, token := range tokens {
			if key == "" { // from an outcome without a record
				continue
			}
			if got := m.mustApply(acquire(key, "z", "", time.Second)).Record.Epoch; got <= token {
				rt.Fatalf("acquire(%q) granted epoch %d, want more than the old cluster's %d", key, got, token)
			}
		}
		_, err := m.Verify()
		require.NoError(rt, err)
		require.NoError(rt, errors.Join(m.Close(), old.Close()))
	})
}

func TestPermanentRecordIsRetiredOnlyByForceAfterARestore(t *testing.T) {
	steps := restoreSteps()
	steps[recordsStep].Records[0] = lease.Record{
		Key: "a", Owner: "x", Epoch: 3, Attributes: map[string]string{lease.PermanentAttribute: "true"},
	}
	m := openMachine(t, fsm.Settings{})
	for _, s := range steps {
		m.mustStep(s)
	}
	m = m.restored()
	m.since = time.Hour

	idle, err := m.Idle(query.Idle{Now: instant(m.since), MaxExamined: 10})
	require.NoError(t, err)
	require.Len(t, idle.Keys, 1)
	assert.Equal(t, "b", idle.Keys[0].Key)
	for _, mode := range []lease.Mode{protocol.RetireIdle, lease.RetireFree} {
		err := m.do(retire("a", mode, ""))[0].Err
		assert.ErrorAs(t, err, new(*lease.InUseError))
		assert.ErrorContains(t, err, lease.PermanentAttribute)
	}
	assert.True(t, m.mustApply(retire("a", lease.RetireWithFloor, "")).Changed)
}
