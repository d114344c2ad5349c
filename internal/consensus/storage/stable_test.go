package storage_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// raft stores a vote in two writes: first LastVoteTerm, then LastVoteCand. A crash between them would pair the new term
// with the previous candidate. So the store must hold the first write back, and store both together.
//
// setTerm writes the current term, and castVote makes both writes of a vote.
func TestVoteIsWrittenAtomically(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	wantVote := func(want vote) {
		t.Helper()
		if got := readVote(t, s); got != want {
			t.Errorf("vote = %+v, want %+v", got, want)
		}
		reopened := open(t, config(t, crashCopy(t, dir)))
		if got := readVote(t, reopened); got != want {
			t.Errorf("vote after a crash = %+v, want %+v", got, want)
		}
		closeStores(t, reopened)
	}
	wantVote(vote{})

	// A vote is complete, and outlasts the start of the next term.
	require.NoError(t, setTerm(s, 5))
	require.NoError(t, castVote(s, 5, "a"))
	wantVote(vote{current: 5, term: 5, candidate: "a"})
	require.NoError(t, setTerm(s, 6))
	wantVote(vote{current: 6, term: 5, candidate: "a"})

	// The first write of the next vote has no effect until the second follows.
	require.NoError(t, s.Stable.SetUint64([]byte("LastVoteTerm"), 6))
	wantVote(vote{current: 6, term: 5, candidate: "a"})
	require.NoError(t, s.Stable.Set([]byte("LastVoteCand"), []byte("b")))
	wantVote(vote{current: 6, term: 6, candidate: "b"})

	// The second write alone is rejected, because it would change the vote of term 6.
	if err := s.Stable.Set([]byte("LastVoteCand"), []byte("c")); err == nil {
		t.Error("Set(candidate) without a term succeeded, want an error")
	}
	wantVote(vote{current: 6, term: 6, candidate: "b"})

	// A vote in term 7 is left unfinished. Its term must not be paired with the candidate of term 8.
	require.NoError(t, s.Stable.SetUint64([]byte("LastVoteTerm"), 7))
	require.NoError(t, setTerm(s, 8))
	require.NoError(t, castVote(s, 8, "d"))
	wantVote(vote{current: 8, term: 8, candidate: "d"})

	// Another vote for the same candidate is a new one.
	require.NoError(t, setTerm(s, 9))
	require.NoError(t, castVote(s, 9, "d"))
	wantVote(vote{current: 9, term: 9, candidate: "d"})
}

// A missing key is "not found", an empty value is not a number, and keys and values have size limits.
func TestStableValues(t *testing.T) {
	s := open(t, config(t, t.TempDir()))
	for _, get := range []func() error{
		func() error { _, err := s.Stable.Get([]byte("k")); return err },
		func() error { _, err := s.Stable.GetUint64([]byte("k")); return err },
	} {
		if err := get(); err == nil || err.Error() != "not found" {
			t.Errorf("read of a missing key = %v, want not found", err)
		}
	}
	require.NoError(t, s.Stable.Set([]byte("k"), nil))
	if v, err := s.Stable.Get([]byte("k")); err != nil || len(v) != 0 {
		t.Errorf("Get() = %q, %v; want an empty value", v, err)
	}
	if _, err := s.Stable.GetUint64([]byte("k")); err == nil {
		t.Error("GetUint64() of an empty value succeeded, want an error")
	}
	for _, key := range [][]byte{nil, make([]byte, 5000)} {
		if err := s.Stable.Set(key, nil); err == nil {
			t.Errorf("Set() with a %d-byte key succeeded, want an error", len(key))
		}
	}
	if err := s.Stable.Set([]byte("k"), make([]byte, 5000)); err == nil {
		t.Error("Set() with a 5000-byte value succeeded, want an error")
	}
}
