//go:build unix

package proxy_test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

var (
	firstSeed = flag.Uint64("first", 1, "the first seed of TestDatabaseSeeds and TestHealthSeeds")
	seedCount = flag.Uint64("seeds", 0, "how many seeds they run; 0 means a few, or fewer with -short")
)

// TestDatabaseSeeds runs clients against three replicas, with two faults at a time, until every fault has had an
// effect. The seed does not determine the order of goroutines, so replay a failure with -count.
func TestDatabaseSeeds(t *testing.T) {
	for i := range cmp.Or(*seedCount, testsize.Pick[uint64](12, 1)) {
		seed := *firstSeed + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				run := &seededRun{notesService: s, seed: seed}
				run.run()
			})
		})
	}
}

// seededRun is the simulation of one seed.
type seededRun struct {
	*notesService
	seed uint64
	keys []string
	live [3]atomic.Pointer[notesReplica]
	// readOnly counts the faults that want the clients to stop writing.
	readOnly atomic.Int64
	// launching guards config.Priority.
	launching sync.Mutex
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

func (s *seededRun) run() {
	random := rand.New(rand.NewPCG(s.seed, 0))
	fork := func() *rand.Rand { return rand.New(rand.NewPCG(s.seed, random.Uint64())) }
	s.keys = []string{"k1", "k2", "k3"}
	faults := slices.Concat(seededFaults(), execFaults())
	if !s.hasPriorities() { // they would refuse every move
		faults = append(faults, moveFaults()...)
	}
	if s.seed%3 != 2 && s.seed%4 != 0 { // most runs without a leader
		s.alwaysArms = true
		faults = append(faults, seededFault{"notes rejected", nemesis.rejectNotes}, seededFault{"handler crashed", nemesis.crashHandler})
		for _, key := range s.keys {
			s.onAlarm(key, takeMixedTimes)
		}
	}
	switch s.seed % 3 {
	case 0:
		s.config.Callback = "/hook"
		faults = append(faults, applicationCrash())
	case 1:
		faults = append(faults, applicationCrash())
	case 2:
		s.keys = []string{"main"}
		s.runOnLeader(s.migration(taking(0)))
		faults = slices.Concat(faults, leaderFaults(), standbyFaults())
	}
	s.config.SQLiteTimeout = pick(random, []time.Duration{2 * time.Second, s.config.SQLiteTimeout})
	s.config.ShutdownDelay = time.Second
	for i := range s.live {
		s.live[i].Store(s.launchInPlace(i))
		s.await("a replica is ready", s.live[i].Load().ready)
	}

	var clients, nemeses sync.WaitGroup
	running, stop := context.WithCancel(s.Context())
	for id := range 6 {
		random := fork()
		clients.Go(func() { s.clientLoop(running, random, id) })
	}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for half := range slices.Chunk(faults, (len(faults)+1)/2) {
		n := nemesis{s, fork()}
		nemeses.Go(func() { n.injectAll(half) })
	}
	nemeses.Wait()
	defer clients.Wait()
	defer stop()

	for _, key := range s.keys { // the service recovers without a restart
		s.anyReplica(random).read(key)
	}
	for _, style := range styles() {
		s.await("a write is acknowledged: "+string(style), func() bool { return s.acknowledged(style) > 0 })
		s.Logf("%d %s writes are acknowledged", s.acknowledged(style), style)
	}
}

func (s *seededRun) hasPriorities() bool { return s.seed%6 == 2 }

// launchInPlace launches the replica for s.live[i]. In every other run with a leader, i is its priority. In every other run
// with alarms, the first has no --alarm.
func (s *seededRun) launchInPlace(i int) *notesReplica {
	s.launching.Lock()
	defer s.launching.Unlock()
	if s.hasPriorities() {
		s.config.Priority = i
	}
	if s.alwaysArms {
		s.config.Alarm = "/alarm"
		if i == 0 && s.seed%2 == 1 {
			s.config.Alarm = ""
		}
	}
	return s.launch()
}

func (s *seededRun) acknowledged(style style) (writes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, results := range s.history {
		for _, r := range results {
			if r.succeeded && r.note != "" && r.style == style {
				writes++
			}
		}
	}
	return writes
}

func (s *seededRun) anyReplica(random *rand.Rand) *notesReplica {
	return s.live[random.IntN(len(s.live))].Load()
}

// clientLoop keeps to one key, so that a key that is stuck does not stop the load on the others.
func (s *seededRun) clientLoop(running context.Context, random *rand.Rand, id int) {
	for n := 0; wakeup.Sleep(running, upTo(random, time.Second)); n++ {
		request := noteRequest{key: s.keys[id%len(s.keys)], style: pick(random, styles())}
		if random.IntN(3) > 0 && s.readOnly.Load() == 0 {
			request.note = fmt.Sprint(id, ".", n)
		}
		ctx, cancel := context.WithTimeout(running, upTo(random, 3*s.config.TTL))
		s.anyReplica(random).do(ctx, request)
		cancel()
	}
}

// nemesis injects one fault at a time.
type nemesis struct {
	*seededRun
	random *rand.Rand
}

// seededFault injects a fault at the owner of a key, heals it, and reports whether it has had an effect.
type seededFault struct {
	name   string
	inject func(n nemesis, owner *notesReplica, key string) bool
}

func seededFaults() []seededFault {
	return []seededFault{
		{"store down", func(n nemesis, _ *notesReplica, _ string) bool { return n.endure(n.everywhere("", reject)) }},
		{"store unreachable", atOwner("", reject)},
		{"put rejected", atOwner("put", reject)},
		{"put without a response", atOwner("put", loseResponse)},
		{"put delayed", func(n nemesis, r *notesReplica, _ string) bool {
			return n.endure(r.objects.hold("put").release)
		}},
		{"upload inside a restore", nemesis.landUploadInRestore},
		{"first upload inside a restore", nemesis.landFirstUploadInRestore},
		{"delete rejected", nemesis.rejectDeletes},
		{"partition", nemesis.partition},
		{"pause during an upload", nemesis.pause},
		{"host lost", replacing((*notesReplica).loseHost)},
		{"shutdown", replacing(func(r *notesReplica) { r.signal() })},
	}
}

func applicationCrash() seededFault {
	return seededFault{"application crashed", replacing(func(r *notesReplica) { r.crash(errKilled) })}
}

// leaderFaults are those of a command that runs only on the leader.
func leaderFaults() []seededFault {
	return []seededFault{
		{"command crashed", func(n nemesis, _ *notesReplica, _ string) bool { return n.crashRun() }},
		{"slow start", restartingWith(taking(20 * time.Second))},
		{"failing start", restartingWith(func(run *leaderRun) error {
			wakeup.Sleep(run.ctx, time.Second)
			return errKilled
		})},
		{"hung stop", func(n nemesis, r *notesReplica, key string) bool {
			run := n.currentRun()
			setStep(&n.program.stop, taking(time.Hour))
			defer setStep(&n.program.stop, nil)
			replacing(func(r *notesReplica) { r.signal() })(n, r, key)
			<-r.exited
			return run.Kill.Err() != nil
		}},
	}
}

func (n nemesis) crashRun() (wasRunning bool) {
	run := n.currentRun()
	defer run.crash(errKilled)
	return run.ctx.Err() == nil
}

// restartingWith crashes the command, and puts step in the middle of its starts for a while.
func restartingWith(step leaderStep) func(nemesis, *notesReplica, string) bool {
	return func(n nemesis, _ *notesReplica, _ string) bool {
		var taken atomic.Bool
		setStep(&n.program.start, n.migration(func(run *leaderRun) error {
			taken.Store(true)
			return step(run)
		}))
		defer setStep(&n.program.start, n.migration(taking(0)))
		n.crashRun()
		time.Sleep(upTo(n.random, 2*n.config.TTL))
		return taken.Load()
	}
}

// injectAll repeats each fault until it has an effect.
func (n nemesis) injectAll(faults []seededFault) {
	const maxAttempts = 200
	for _, fault := range faults {
		effective := false
		for attempt := 0; attempt < maxAttempts && !effective; attempt++ {
			time.Sleep(upTo(n.random, 2*time.Second))
			key := pick(n.random, n.keys)
			if owner := n.owner(key); owner != nil {
				n.Logf("%s %s: %s, the owner of %s", time.Now().Format("04:05.000"), fault.name, owner.name, key)
				effective = fault.inject(n, owner, key)
			}
		}
		assert.True(n, effective, "%q has had no effect", fault.name)
	}
}

func (n nemesis) record(key string) lease.Record {
	result, err := n.memory.Get(n.Context(), lease.GetRequest{Key: n.config.Service + "/" + key})
	assert.NoError(n, err)
	return result.Record
}

// owner returns the latest owner of key, or nil if that has been replaced.
func (n nemesis) owner(key string) *notesReplica {
	address := n.record(key).Attributes[ondemand.AddressAttribute]
	for i := range n.live {
		if r := n.live[i].Load(); address == "http://"+r.name+":80" {
			return r
		}
	}
	return nil
}

// endure heals a fault of the store after a while, and reports whether it has affected a call.
func (n nemesis) endure(heal func() int) bool {
	time.Sleep(upTo(n.random, 2*n.config.TTL))
	return heal() > 0
}

// everywhere is [faultyStore.inject] for all replicas.
func (n nemesis) everywhere(prefix string, fault storeFault) (heal func() int) {
	var heals []func() int
	for i := range n.live {
		heals = append(heals, n.live[i].Load().objects.inject(prefix, fault))
	}
	return func() (calls int) {
		for _, heal := range heals {
			calls += heal()
		}
		return calls
	}
}

func atOwner(prefix string, fault storeFault) func(nemesis, *notesReplica, string) bool {
	return func(n nemesis, r *notesReplica, _ string) bool { return n.endure(r.objects.inject(prefix, fault)) }
}

// replacing ends a replica, and starts another in its place.
func replacing(end func(*notesReplica)) func(nemesis, *notesReplica, string) bool {
	return func(n nemesis, r *notesReplica, _ string) bool {
		wasRunning := r.running.Err() == nil
		end(r)
		time.Sleep(upTo(n.random, n.config.TTL))
		for i := range n.live {
			if n.live[i].Load() == r {
				n.live[i].Store(n.launchInPlace(i))
			}
		}
		return wasRunning
	}
}

// partition cuts r off from the cluster, and reports whether key has moved. It may also end in time for a renewal.
func (n nemesis) partition(r *notesReplica, key string) bool {
	before := n.record(key).Epoch
	pick(n.random, []func(){r.store.Partition, r.store.Hang})()
	defer r.store.Heal()
	time.Sleep(n.config.TTL/2 + upTo(n.random, 2*n.config.TTL))
	return n.record(key).Epoch > before
}

// rejectDeletes moves the key, because a new epoch turns the files of the last one into garbage.
func (n nemesis) rejectDeletes(r *notesReplica, key string) bool {
	heal := n.everywhere("delete data/"+key, reject)
	n.partition(r, key)
	return heal() > 0
}

// rejectNotes moves the key, because only an epoch's first change to its alarms stores a note.
func (n nemesis) rejectNotes(r *notesReplica, key string) bool {
	heal := n.everywhere("put alarms/"+key, pick(n.random, []storeFault{reject, loseResponse}))
	n.partition(r, key)
	return heal() > 0
}

// takeMixedTimes is the beginning of an alarm handler that is mostly quick.
func takeMixedTimes(_ *notesReplica, request *http.Request) (hasFailed bool) {
	durations := []time.Duration{0, 0, 0, 30 * time.Millisecond, 1200 * time.Millisecond}
	return !wakeup.Sleep(request.Context(), durations[rand.N(len(durations))])
}

// crashHandler has the next alarm of key crash r's application, if it comes soon.
func (n nemesis) crashHandler(r *notesReplica, key string) bool {
	called := make(chan struct{}, 1)
	n.onAlarm(key, func(at *notesReplica, request *http.Request) bool {
		if at == r {
			wakeup.Signal(called)
			wakeup.Sleep(at.running, time.Second)
		}
		return at == r || takeMixedTimes(at, request)
	})
	defer n.onAlarm(key, takeMixedTimes)
	select {
	case <-called:
		return applicationCrash().inject(n, r, key)
	case <-time.After(3 * time.Second):
		n.partition(r, key) // it may have no --alarm
		return false
	}
}

// holdUpload holds r's uploads of key, and reports whether one has begun.
func (n nemesis) holdUpload(r *notesReplica, key string) (*heldCalls, bool) {
	uploads := r.objects.hold("put data/" + key)
	select {
	case <-uploads.first:
		return uploads, true
	case <-time.After(2 * time.Second):
		return uploads, false
	}
}

// landUploadInRestore moves the key twice. The owner in between only reads, so it depends on the earlier files.
func (n nemesis) landUploadInRestore(r *notesReplica, key string) bool {
	uploads, begun := n.holdUpload(r, key)
	defer uploads.release()
	if !begun {
		return false
	}
	n.readOnly.Add(1)
	defer n.readOnly.Add(-1)
	heal := n.everywhere(pick(n.random, restoreSteps())+"/"+key, uploads.landFirst)
	next := n.move(r, key)
	landed := heal() > 0
	if next == nil {
		return false
	}
	uploads.release()
	n.move(next, key)
	return landed
}

// landFirstUploadInRestore delays a snapshot, which its owner takes for a replacement of all earlier files.
func (n nemesis) landFirstUploadInRestore(r *notesReplica, key string) bool {
	n.readOnly.Add(1)
	next := n.move(r, key)
	n.readOnly.Add(-1)
	return next != nil && n.landUploadInRestore(next, key)
}

// move partitions r until another replica has served key, and returns that one, or nil.
func (n nemesis) move(r *notesReplica, key string) *notesReplica {
	r.store.Partition()
	defer r.store.Heal()
	ctx, cancel := context.WithTimeout(n.Context(), 3*n.config.TTL)
	defer cancel()
	for wakeup.Sleep(ctx, 500*time.Millisecond) {
		if entry := n.anyReplica(n.random); entry != r {
			result := entry.do(ctx, noteRequest{key: key, style: plain})
			if next := n.owner(key); result.succeeded && next != r {
				return next
			}
		}
	}
	return nil
}

// pause lets another replica take the key before r's timers fire, and then completes r's upload.
func (n nemesis) pause(r *notesReplica, key string) bool {
	uploads, begun := n.holdUpload(r, key)
	defer uploads.release()
	if !begun {
		return false
	}
	r.store.Hang()
	defer r.store.Heal()
	n.expireLeases()
	ctx, cancel := context.WithTimeout(n.Context(), time.Second)
	defer cancel()
	return n.anyReplica(n.random).do(ctx, noteRequest{key: key, style: plain}).succeeded
}
