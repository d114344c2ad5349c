//go:build unix

package clients_test

import (
	"encoding/json"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// resource stands for the database on which leaders work. For each step, a leader connects, sends a step as JSON, and
// waits until the test closes the connection. So a leader is in the middle of a step for as long as the test wants.
//
// The test fails if two steps for a key overlap, or if a step has a lower epoch than the one before.
type resource struct {
	t    *testing.T
	port int

	mu     sync.Mutex
	latest map[string]*openStep // by key
	// leaving has the IDs of the processes whose further steps end at once.
	leaving map[int]bool
}

type step struct {
	Key   string `json:"key"`
	Epoch uint64 `json:"epoch,string"`
	PID   int    `json:"pid"`
}

type openStep struct {
	step
	conn     net.Conn
	finished bool // by the test
	cut      bool // the leader has disconnected before that
}

func startResource(t *testing.T) *resource {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	r := &resource{t: t, port: listener.Addr().(*net.TCPAddr).Port, latest: map[string]*openStep{}, leaving: map[int]bool{}}
	var running sync.WaitGroup
	t.Cleanup(func() { // after the leaders have exited
		_ = listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { r.serve(conn) })
		}
	})
	return r
}

func (r *resource) serve(conn net.Conn) {
	defer conn.Close()
	s := &openStep{conn: conn}
	if err := json.NewDecoder(conn).Decode(&s.step); err != nil {
		return // the leader was killed
	}
	r.begin(s)
	_, _ = io.Copy(io.Discard, conn)
	r.mu.Lock()
	defer r.mu.Unlock()
	s.cut = !s.finished
}

func (r *resource) begin(s *openStep) {
	r.mu.Lock()
	defer r.mu.Unlock()
	former := r.latest[s.Key]
	r.latest[s.Key] = s
	switch {
	case former == nil || r.t.Context().Err() != nil:
	case !former.finished:
		r.t.Errorf("step %+v began before step %+v was finished", s.step, former.step)
	case s.Epoch < former.Epoch:
		r.t.Errorf("step %+v followed step %+v", s.step, former.step)
	}
	if r.leaving[s.PID] {
		s.finish()
	}
}

// await waits until a step for key has begun and is not finished, and returns it.
func (r *resource) await(key string) (current step) {
	r.t.Helper()
	polltest.Eventually(r.t, polltest.Limit(), "a step for "+key+" begins", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		s := r.latest[key]
		if s == nil || s.finished {
			return false
		}
		current = s.step
		return true
	})
	return current
}

// finish ends the current step for key, which must not have been cut, and returns it.
func (r *resource) finish(key string) step {
	r.t.Helper()
	r.await(key)
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.latest[key]
	require.False(r.t, s.cut, "step %+v was cut", s.step)
	s.finish()
	return s.step
}

// finishLast is like finish, for a process that was told to stop. If it notices that only after another step, that one
// ends at once.
func (r *resource) finishLast(key string) step {
	r.t.Helper()
	pid := r.await(key).PID
	r.mu.Lock()
	r.leaving[pid] = true
	r.mu.Unlock()
	return r.finish(key)
}

// finishAll ends all current steps, even those that were cut.
func (r *resource) finishAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.latest {
		s.finish()
	}
}

func (s *openStep) finish() {
	s.finished = true
	_ = s.conn.Close()
}

// epochs returns the epochs of the current steps, by key.
func (r *resource) epochs() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	epochs := map[string]uint64{}
	for key, s := range r.latest {
		if !s.finished {
			epochs[key] = s.Epoch
		}
	}
	return epochs
}
