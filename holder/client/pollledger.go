package client

// pollLedger numbers the polls of a [wait], from 1, and counts those in flight. A caller that waits for a held key
// sends a series of short acquire requests, its "polls". They overlap, and their results can arrive in any order.
//
// The polls share a request ID, by which the leader keeps the caller's place in the queue. The wait changes to a new ID
// only if it has missed a grant, because the cluster grants a key once per ID.
type pollLedger struct {
	last      int    // the number of the latest poll
	lastAddr  string // the node to which it was sent
	firstOfID int    // the number of the first poll under the current request ID
	inFlight  int    // polls that have neither ended nor become overdue
}

// add records a new poll to addr, and returns its number.
func (l *pollLedger) add(addr string) int {
	l.last++
	l.lastAddr = addr
	l.inFlight++
	return l.last
}

func (l *pollLedger) anySent() bool { return l.last > 0 }

// noteEvent stops counting a poll as in flight when it ends or becomes overdue. An overdue poll later reports a second
// event, of another kind, which must not count again.
func (l *pollLedger) noteEvent(kind pollEventKind) {
	if kind == pollEnded || kind == pollOverdue {
		l.inFlight--
	}
}

// beginNewID records that the following polls have a new request ID.
func (l *pollLedger) beginNewID() { l.firstOfID = l.last + 1 }

func (l *pollLedger) hasCurrentID(number int) bool { return number >= l.firstOfID }

// hasPredecessor reports whether a poll before the given one had the current request ID.
func (l *pollLedger) hasPredecessor(number int) bool { return number > l.firstOfID }

// hasSuccessor reports whether a poll after the given one has the current request ID.
func (l *pollLedger) hasSuccessor(number int) bool { return number < l.last && l.hasCurrentID(l.last) }
