package main

import (
	"maps"

	"github.com/leasenode/leasenode/holder/client"
)

// This file defines the output of "leasenode status -o json".

type statusJSON struct {
	ClusterID   string            `json:"cluster_id"`
	Leader      string            `json:"leader"`
	Term        uint64            `json:"term"`
	Members     []memberJSON      `json:"members"`
	DigestIndex uint64            `json:"digest_index"`
	Digests     map[string]string `json:"digests"`
	NowMS       int64             `json:"now_ms"`
	Keys        uint64            `json:"keys"`
	// MaxKeys is null until the node knows it.
	MaxKeys  *uint64 `json:"max_keys"`
	Sessions uint64  `json:"sessions"`
	// EntryVersion is omitted until the node knows it.
	EntryVersion uint64 `json:"entry_version,omitempty"`
	TestClock    bool   `json:"test_clock,omitempty"`
	// Restoring is set while acquires are rejected because of a restore from a backup. Once the backup is loaded,
	// HoldOffMS says how much longer that lasts.
	Restoring bool  `json:"restoring,omitempty"`
	HoldOffMS int64 `json:"hold_off_ms,omitempty"`
	// CommitLatencyMS and SafeTTLMS are omitted if unknown. Slow lists slow disks and links.
	CommitLatencyMS int64    `json:"commit_latency_ms,omitempty"`
	SafeTTLMS       int64    `json:"safe_ttl_ms,omitempty"`
	Slow            []string `json:"slow,omitempty"`
	// Before bootstrap, MissingPeers lists the initial members that have not connected, and
	// Mismatches the differences in their configuration.
	MissingPeers []string `json:"missing_peers,omitempty"`
	Mismatches   []string `json:"mismatches,omitempty"`
}

type memberJSON struct {
	ID           string `json:"id"`
	PeerAddr     string `json:"peer_addr"`
	APIAddr      string `json:"api_addr"`
	Role         string `json:"role"`
	Healthy      bool   `json:"healthy"`
	Problem      string `json:"problem,omitempty"`
	AppliedIndex uint64 `json:"applied_index"`
	Policy       string `json:"policy,omitempty"`
	Version      string `json:"version,omitempty"`
	Priority     int    `json:"priority,omitempty"`

	Unauthenticated []string `json:"unauthenticated,omitempty"`
}

func statusOf(s client.Status) statusJSON {
	result := statusJSON{
		ClusterID:       s.ClusterID,
		Leader:          s.Leader,
		Term:            s.Term,
		Members:         []memberJSON{},
		DigestIndex:     s.DigestIndex,
		Digests:         map[string]string{},
		NowMS:           s.Now.Millis(),
		MissingPeers:    s.MissingPeers,
		Mismatches:      s.Mismatches,
		Keys:            s.Keys,
		Sessions:        s.Sessions,
		EntryVersion:    s.EntryVersion,
		TestClock:       s.TestClock,
		Restoring:       s.Restoring,
		HoldOffMS:       s.HoldOff.Milliseconds(),
		CommitLatencyMS: s.CommitLatency.Milliseconds(),
		SafeTTLMS:       s.SafeTTL.Milliseconds(),
		Slow:            s.Slow,
	}
	if hasAppliedFirstEntry(s) {
		result.MaxKeys = &s.MaxKeys
	}

	for _, m := range s.Members {
		result.Members = append(result.Members, memberJSON{
			ID:              m.ID,
			PeerAddr:        m.PeerAddr,
			APIAddr:         m.APIAddr,
			Problem:         m.Problem,
			Role:            m.Role,
			Healthy:         m.Healthy,
			AppliedIndex:    m.AppliedIndex,
			Policy:          m.Policy,
			Version:         m.Version,
			Priority:        m.Priority,
			Unauthenticated: m.Unauthenticated,
		})
	}
	maps.Copy(result.Digests, s.Digests)
	return result
}
