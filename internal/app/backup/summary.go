package backup

import (
	"encoding/hex"
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// Summary describes a backup. Its JSON is that of "leasenode backup inspect -o json".
type Summary struct {
	// ClusterID is the id of the cluster, Node the node that has saved the backup, and Created the
	// wall time of that node.
	ClusterID string    `json:"cluster_id"`
	Node      string    `json:"node"`
	Created   time.Time `json:"created"`
	// Index is the last log entry in it, and Digest the digest of the state there, in hex.
	Index  uint64 `json:"index"`
	Digest string `json:"digest"`
	// Keys is the number of keys, and Held of those that were held.
	Keys uint64 `json:"keys"`
	Held uint64 `json:"held"`
	// HighestEpoch is that of all keys. BaseEpoch is the epoch after which keys without a record
	// began.
	HighestEpoch uint64 `json:"highest_epoch"`
	BaseEpoch    uint64 `json:"base_epoch"`
	// LongestTTLMS is [fsm.Backup.LongestTTL].
	LongestTTLMS int64             `json:"longest_ttl_ms"`
	Settings     map[string]uint64 `json:"settings"`
}

func summarize(b fsm.Backup) Summary {
	return Summary{
		ClusterID: b.ClusterID, Node: b.Node, Created: b.Created, Index: b.Digest.Index, Digest: hex.EncodeToString(b.Digest.Sum[:]),
		Keys: b.Keys, Held: b.Held, HighestEpoch: b.HighestEpoch, BaseEpoch: b.BaseEpoch,
		LongestTTLMS: b.LongestTTL.Milliseconds(), Settings: b.Settings.ByName(),
	}
}
