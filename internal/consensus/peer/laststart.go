package peer

// This file maintains what a node remembers of each other member's latest start. By that, it recognizes a member
// whose data directory was replaced with an older copy.

// LastStart identifies the latest known process start of a node.
type LastStart struct {
	StartCount   uint64 `json:"start_count"`
	ProcessNonce string `json:"process_nonce"`
	PeerAddr     string `json:"peer_addr,omitempty"`
	// Progress is the highest [Identity].Progress that the node has reported in that start.
	Progress uint64 `json:"progress,omitempty"`
	// Fork is the process nonce of the latest start that was found to run on an outdated copy, or "".
	Fork string `json:"fork,omitempty"`
}

// lastStart returns the latest known start of node id.
func (i *Identity) lastStart(id string) LastStart {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.LastStarts[id]
}

// setLastStart durably stores the latest start of node id, if it is new. For a start that is known already, it
// only notes the progress in memory, and the next write of the file includes that.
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

// noteProgress records the progress of member id in memory, until checkpoint() writes it to disk. It reports false if s
// is from another start than the remembered one.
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
// A history covers only the recent starts, so the one that gives the copy away would eventually drop out. Each
// rejection therefore saves the copy's current nonce as Fork. At the copy's next start, that nonce is in its lineage,
// which is evidence enough.
func (i *Identity) noteFork(id string, h Handshake) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if known, ok := i.LastStarts[id]; ok && h.StartCount > known.StartCount && h.historyConflict(known) != "" {
		known.Fork = h.ProcessNonce
		i.LastStarts[id] = known
	}
}
