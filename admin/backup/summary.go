package backup

import (
	"encoding/hex"
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// Summary describes a backup. "leasenode backup inspect -o json" prints it.
type Summary struct {
	// ClusterID and Node identify the source of the backup. Created is that node's wall time.
	ClusterID string    `json:"cluster_id"`
	Node      string    `json:"node"`
	Created   time.Time `json:"created"`
	// Index is the last log entry included, and Digest the state digest at that index, in hex.
	Index  uint64 `json:"index"`
	Digest string `json:"digest"`
	// Keys is the number of keys, and Held the number of unexpired leases.
	Keys uint64 `json:"keys"`
	Held uint64 `json:"held"`
	// Sessions is the number of unexpired sessions. They are not restored.
	Sessions uint64 `json:"sessions"`
	// HighestEpoch is the highest epoch of any key. BaseEpoch is the epoch above which new keys
	// started.
	HighestEpoch uint64 `json:"highest_epoch"`
	BaseEpoch    uint64 `json:"base_epoch"`
	// LongestTTLMS is [fsm.Backup.LongestTTL].
	LongestTTLMS int64             `json:"longest_ttl_ms"`
	Settings     map[string]uint64 `json:"settings"`
}

func summarize(b fsm.Backup) Summary {
	return Summary{
		ClusterID:    b.ClusterID,
		Node:         b.Node,
		Created:      b.Created,
		Index:        b.Digest.Index,
		Digest:       hex.EncodeToString(b.Digest.Sum[:]),
		Keys:         b.Keys,
		Held:         b.Held,
		Sessions:     b.Sessions,
		HighestEpoch: b.HighestEpoch,
		BaseEpoch:    b.BaseEpoch,
		LongestTTLMS: b.LongestTTL.Milliseconds(),
		Settings:     b.Settings.ByName(),
	}
}
