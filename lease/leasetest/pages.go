package leasetest

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements the reads of [Memory]. A page token encodes the last item of the previous page: its key for
// List, and its sequence number for History.

// Get implements [lease.Store].
func (m *Memory) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if err := protocol.ValidateKey(req.Key); err != nil {
		return lease.Result{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.Result{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	record := lease.Record{Key: req.Key}
	if state, known := m.keys[req.Key]; known {
		record = state.record
	}
	return resultAt(record, m.nowLocked()), nil
}

// List implements [lease.Store]. Page tokens never expire.
func (m *Memory) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	if err := protocol.ValidatePrefix(req.Prefix); err != nil {
		return lease.ListPage{}, err
	}
	size, err := protocol.PageSize(req.PageSize)
	if err != nil {
		return lease.ListPage{}, err
	}

	lastKey, err := decodeToken(listToken, req.PageToken)
	if err != nil {
		return lease.ListPage{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.ListPage{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	page := lease.ListPage{Now: m.nowLocked()}
	for _, key := range slices.Sorted(maps.Keys(m.keys)) {
		result := resultAt(m.keys[key].record, page.Now)
		selected := req.Selection != lease.HeldOnly || result.Remaining != 0
		if key <= lastKey || !strings.HasPrefix(key, req.Prefix) || !selected {
			continue
		}
		if len(page.Results) == size {
			page.NextPageToken = encodeToken(listToken, page.Results[size-1].Record.Key)
			break
		}
		page.Results = append(page.Results, result)
	}
	return page, nil
}

// History implements [lease.Store]. Page tokens stay valid even after their entry is trimmed.
func (m *Memory) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	if err := protocol.ValidateHistory(req); err != nil {
		return lease.HistoryPage{}, err
	}
	size, err := protocol.PageSize(req.PageSize)
	if err != nil {
		return lease.HistoryPage{}, err
	}

	lastNumber, err := decodeHistoryToken(req.PageToken)
	if err != nil {
		return lease.HistoryPage{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.HistoryPage{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	entries := m.log // the history of all keys
	if req.Key != "" {
		entries = nil
		if state, known := m.keys[req.Key]; known {
			entries = state.history
		}
	}

	first := sort.Search(len(entries), func(i int) bool { return entries[i].number > lastNumber })
	var page lease.HistoryPage
	for _, e := range entries[first:] {
		switch {
		case !protocol.HistoryMatches(req, e.HistoryEntry):
			continue
		case len(page.Entries) == size:
			page.NextPageToken = encodeToken(historyToken, strconv.FormatUint(lastNumber, 10))
			return page, nil
		}
		page.Entries = append(page.Entries, e.HistoryEntry)
		lastNumber = e.number
	}
	return page, nil
}

// tokenKind distinguishes List tokens from History tokens.
type tokenKind string

const (
	listToken    tokenKind = "list:"
	historyToken tokenKind = "history:"
)

func encodeToken(kind tokenKind, position string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(string(kind) + position))
}

// decodeToken returns the position in a token. The first page has no token, and its position is "".
func decodeToken(kind tokenKind, token string) (string, error) {
	if token == "" {
		return "", nil
	}
	plain, err := base64.RawURLEncoding.DecodeString(token)
	position, ours := strings.CutPrefix(string(plain), string(kind))
	if err != nil || !ours {
		return "", invalidToken(token)
	}
	return position, nil
}

func decodeHistoryToken(token string) (uint64, error) {
	position, err := decodeToken(historyToken, token)
	if err != nil {
		return 0, err
	}
	if position == "" {
		return 0, nil // entries are numbered from 1
	}
	number, err := strconv.ParseUint(position, 10, 64)
	if err != nil {
		return 0, invalidToken(token)
	}
	return number, nil
}

func invalidToken(token string) error {
	return &lease.InvalidError{
		Field:   "page_token",
		Problem: fmt.Sprintf("is %.80q", token),
		Limit:   "empty or the token from the previous page",
	}
}
