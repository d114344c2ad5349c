package peer

// A node that runs on an older copy of its data directory, such as a volume snapshot, could reissue epochs. To detect
// that, each node remembers the latest process start that it has seen of every other member. rollback.go compares a
// member's [Handshake] with it. For example, if start 7 of n2 was seen, and n2 now reports start 5, it runs on a copy.

// LastStart identifies the latest known process start of a node.
type LastStart struct {
	// StartCount is the serial number of the start in the node's data directory, and ProcessNonce is its random ID.
	StartCount   uint64 `json:"start_count"`
	ProcessNonce string `json:"process_nonce"`
	PeerAddr     string `json:"peer_addr,omitempty"`
	// Progress is the highest applied log index that the node has reported since that start.
	Progress uint64 `json:"progress,omitempty"`
	// Fork is the ProcessNonce of the latest start that was rejected because it ran on an outdated copy, or "".
	Fork string `json:"fork,omitempty"`
}

// lastStart returns the latest known start of node id.
func (i *Identity) lastStart(id string) LastStart {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.LastStarts[id]
}

// setLastStart remembers s as the latest start of node id. A new start is written to the identity file before
// setLastStart returns. For a start that is known already, only the progress is updated.
func (i *Identity) setLastStart(id string, s LastStart) error {
	if known := i.noteProgress(id, s); known {
		return nil
	}
	return i.change(func() {
		if i.LastStarts == nil {
			i.LastStarts = map[string]LastStart{}
		}
		if s.StartCount > i.LastStarts[id].StartCount {
			i.LastStarts[id] = s
		}
	})
}

// noteProgress reports whether s is the remembered start of member id, and if so, updates its progress. The update
// stays in memory until the next write of the identity file.
func (i *Identity) noteProgress(id string, s LastStart) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	known, ok := i.LastStarts[id]
	if !ok || known.ProcessNonce != s.ProcessNonce {
		return false
	}
	if s.Progress > known.Progress {
		known.Progress = s.Progress
		i.LastStarts[id] = known
	}
	return true
}

// noteFork makes sure that an outdated copy of member id stays rejected, however often it restarts.
//
// A handshake describes only the sender's recent starts. If the copy kept restarting, the start that gives it away
// would drop out of that list. So each rejection saves the nonce of the rejected start as Fork:
//
//	start 8 of the copy is rejected    Fork = the nonce of start 8
//	start 9 lists that nonce           it is rejected too, and Fork = the nonce of start 9
func (i *Identity) noteFork(id string, h Handshake) {
	i.mu.Lock()
	defer i.mu.Unlock()
	known, ok := i.LastStarts[id]
	isLaterStart := ok && h.StartCount > known.StartCount
	if isLaterStart && h.historyConflict(known) != "" { // its history contradicts the start that was seen
		known.Fork = h.ProcessNonce
		i.LastStarts[id] = known
	}
}
