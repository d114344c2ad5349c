package fsm

// detachmentLog tracks the leases that have left a session, for example by an eviction. The holder must learn of each
// such detachment, because it assumes that renewing the session extends all the leases that it has attached.
//
// Detachments are numbered from 1, and each has a row with its key. With last 9, acknowledged 7 and trimmed 4, the rows
// 5 to 9 exist, and the responses to renewals report 8 and 9.
//
// Invariant: trimmed <= acknowledged <= last, and none decreases. In an expired session, acknowledged equals last.
type detachmentLog struct {
	last         uint64 // the newest detachment
	acknowledged uint64 // the newest that the holder has acknowledged in a renewal
	trimmed      uint64 // the newest whose row is deleted
}

func (d *detachmentLog) add() { d.last++ }

// acknowledge marks the first n detachments as acknowledged, as far as they exist.
func (d *detachmentLog) acknowledge(n uint64) { d.acknowledged = max(d.acknowledged, min(n, d.last)) }

func (d *detachmentLog) acknowledgeAll() { d.acknowledge(d.last) }

// trim discards up to limit acknowledged detachments, and returns how many. Storing the session deletes their rows.
func (d *detachmentLog) trim(limit uint64) uint64 {
	before := d.trimmed
	d.trimmed = min(d.acknowledged, before+limit)
	return d.trimmed - before
}

// backlog returns the number of unacknowledged detachments.
func (d *detachmentLog) backlog() int64 { return int64(d.last - d.acknowledged) }

// canBecome reports whether a change from d to next loses no detachment and no acknowledgement.
func (d *detachmentLog) canBecome(next detachmentLog) bool {
	return next.last >= d.last && next.acknowledged >= d.acknowledged && next.trimmed <= next.acknowledged
}
