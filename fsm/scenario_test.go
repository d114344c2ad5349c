package fsm_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// TestScenarios runs the files in testdata/scenarios. They have commands, each followed by its
// results in lines that begin with "=". Lines that begin with "+" are mutations in the same
// entry as the previous one. Run it with -update to write the results again, and review them.
//
// Here x and y ask for the key k in one entry:
//
//	acquire k x ttl=1s
//	+acquire k y ttl=1s
//	= done: k of x epoch 1 until 1s at 0s, 1s left
//	= held: k of x epoch 1 until 1s, 1s left
func TestScenarios(t *testing.T) {
	paths, err := filepath.Glob("testdata/scenarios/*.txt")
	if err != nil || len(paths) == 0 {
		t.Fatal("no scenarios", err)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			golden(t, "scenarios/"+filepath.Base(path), []byte(runScenario(t, string(text))))
		})
	}
}

// runScenario executes the commands in text, and returns the text with fresh results.
func runScenario(t *testing.T, text string) string {
	s := &scenario{machine: openMachine(t, fsm.Settings{MaxKeys: 4, HistoryGrants: 3, HistoryRenewals: 2, HistoryOperations: 100})}
	for line := range strings.Lines(text) {
		switch {
		case strings.HasPrefix(line, "="):
			continue
		case !strings.HasPrefix(line, "+"):
			s.flush()
		}
		s.out.WriteString(line)
		if words := strings.Fields(strings.TrimPrefix(line, "+")); len(words) > 0 && words[0] != "#" {
			s.run(words)
		}
	}
	s.flush()
	return s.out.String()
}

// scenario runs the commands of one file on a machine, an FSM for which the test plays raft.
type scenario struct {
	*machine
	out     strings.Builder
	waiting []protocol.Mutation // for the next entry
}

func (s *scenario) printf(format string, args ...any) { fmt.Fprintf(&s.out, "= "+format+"\n", args...) }

// flush applies the mutations that are waiting, as one entry.
func (s *scenario) flush() {
	if len(s.waiting) == 0 {
		return
	}
	for _, outcome := range s.do(s.waiting...) {
		if outcome.Session != nil {
			outcome.Session.Detached = s.page(outcome.Session)
		}
		s.printf("%s", describe(outcome))
	}
	s.waiting = nil
}

// run executes one command. A mutation is only queued for flush, because the next line may add to its entry.
func (s *scenario) run(words []string) {
	argument := ""
	if len(words) > 1 {
		argument = words[1]
	}
	switch words[0] {
	case "at": // sets the leader's clock
		since, err := time.ParseDuration(argument)
		require.NoError(s.t, err)
		s.since = since
	case "acquire", "renew", "release", "forget", "detach":
		s.waiting = append(s.waiting, s.parse(words))
	case "open_session", "renew_session":
		s.waiting = append(s.waiting, s.parse(slices.Insert(words, 1, ""))) // these have no key
	case "evict", "retire":
		s.waiting = append(s.waiting, s.parseAdmin(words))
	case "set": // changes a cluster setting
		name, text, _ := strings.Cut(argument, "=")
		value, err := strconv.ParseUint(text, 10, 64)
		require.NoError(s.t, err)
		if err, rejected := s.log(fsm.EncodeChanges(map[string]uint64{name: value})).(error); rejected {
			s.printf("%v", err)
		}
	case "get":
		view := s.get(argument)
		s.printf("%s at %v", recordText(view.Record), sinceStart(view.Now))
	case "list":
		s.list(words[1:])
	case "history":
		for _, e := range s.history(argument, 2) {
			by := ""
			if e.By != "" {
				by = " by " + e.By
			} else if e.Session != 0 {
				by = fmt.Sprintf(" in session %d", e.Session)
			}
			s.printf("%d %v %s of %s epoch %d at %v%s", e.Index, e.Op, e.Key, e.Owner, e.Epoch, sinceStart(e.At), by)
		}
	case "tick": // an entry without mutations, which only advances the cluster clock
		s.printf("%v", s.log(batch(s.stamp())))
	case "open": // the first entry of a new leader
		s.term++
		opened := s.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime.Add(s.since)})).(fsm.Opened)
		s.printf("term %d at %v", opened.Term, sinceStart(opened.Now))
	case "stale-tick": // a tick that was stamped in the previous term
		stamp := s.stamp()
		stamp.Term--
		s.printf("%v", s.log(batch(stamp)))
	case "reinstall": // continues with an FSM that is restored from a snapshot
		s.machine = s.restored()
	default:
		s.t.Fatalf("unknown command %q", words)
	}
}

func (s *scenario) list(words []string) {
	q := query.List{}
	for _, word := range words {
		if word == "held" {
			q.Selection = lease.HeldOnly
		} else {
			q.Prefix = word
		}
	}
	view, err := s.List(q)
	require.NoError(s.t, err)
	for _, record := range view.Records {
		s.printf("%s", recordText(record))
	}
}

// parse reads: op key owner [epoch=N] [ttl=D] [id=I] [keep=D] [session=N] [as=IDENTITY] [ack=N]
// [quota=N] [name:value].
func (s *scenario) parse(words []string) protocol.Mutation {
	ops := []lease.Op{lease.OpAcquire, lease.OpRenew, lease.OpRelease, lease.OpForget, protocol.OpOpenSession, protocol.OpRenewSession, protocol.OpDetach}
	m := protocol.Mutation{Key: strings.Trim(words[1], `"`), Owner: strings.Trim(words[2], `"`), TTL: time.Second}
	m.Op = ops[slices.IndexFunc(ops, func(op lease.Op) bool { return op.String() == words[0] })]
	var err error
	for _, word := range words[3:] {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "epoch":
			m.Epoch, err = strconv.ParseUint(value, 10, 64)
		case "ttl":
			m.TTL, err = time.ParseDuration(value)
		case "keep":
			m.Keep, err = time.ParseDuration(value)
		case "session":
			_, err = fmt.Sscan(value, &m.Session)
		case "as":
			m.Identity = value
		case "ack":
			m.Acknowledged, err = strconv.ParseUint(value, 10, 64)
		case "quota":
			m.SessionQuota, err = strconv.ParseUint(value, 10, 64)
		case "id":
			m.RequestID = value
		default:
			attribute, content, _ := strings.Cut(word, ":")
			m.Attributes = map[string]string{attribute: content}
		}
		require.NoError(s.t, err)
	}
	return m
}

// parseAdmin parses "evict KEY EPOCH [now] [by=NAME]" and "retire KEY [idle|floor] [by=NAME]".
func (s *scenario) parseAdmin(words []string) protocol.Mutation {
	m := retire(words[1], lease.RetireFree, "")
	if words[0] == "evict" {
		epoch, err := strconv.ParseUint(words[2], 10, 64)
		require.NoError(s.t, err)
		m = evict(words[1], epoch, lease.EvictAtEnd, "")
	}
	for _, word := range words[2:] {
		switch word {
		case "now":
			m.Mode = lease.EvictNow
		case "idle":
			m.Mode = protocol.RetireIdle
		case "floor":
			m.Mode = lease.RetireWithFloor
		default:
			if by, ok := strings.CutPrefix(word, "by="); ok {
				m.By = by
			}
		}
	}
	return m
}

// describe formats an outcome. A success is "done" if it has changed the record, and "found" otherwise.
func describe(o protocol.Outcome) string {
	var held *lease.HeldError
	var lost *lease.LostError
	switch {
	case errors.As(o.Err, &held):
		return fmt.Sprintf("held: %s, %v left", recordText(held.Record), held.Remaining)
	case errors.As(o.Err, &lost):
		return fmt.Sprintf("lost: %s, %v left", recordText(lost.Record), lost.Remaining)
	case o.Err != nil:
		return o.Err.Error()
	case o.Session != nil:
		r := o.Session
		return fmt.Sprintf("session %d until %v, %d attached, %d detached %v", r.Session.ID, sinceStart(r.Session.Until), r.Session.Leases, r.Detachments, r.Detached)
	}
	done := "done"
	if !o.Result.Changed {
		done = "found"
	}
	return fmt.Sprintf("%s: %s at %v, %v left", done, recordText(o.Result.Record), sinceStart(o.Result.Now), o.Result.Remaining)
}

func recordText(r lease.Record) string {
	if r.Epoch == 0 {
		return fmt.Sprintf("%s never granted", r.Key)
	}
	text := fmt.Sprintf("%s of %s epoch %d until %v", r.Key, r.Owner, r.Epoch, sinceStart(r.LeaseUntil))
	if r.Session != 0 {
		text += fmt.Sprintf(" in session %d", r.Session)
	}
	if r.Evicted {
		text += " evicted"
	}
	if r.ForgottenAtEpoch > 0 {
		text += fmt.Sprintf(" forgotten at %d", r.ForgottenAtEpoch)
	}
	if len(r.Attributes) > 0 {
		text += fmt.Sprintf(" %v", r.Attributes)
	}
	return text
}

func sinceStart(t lease.Instant) time.Duration { return t.Sub(instant(0)) }
