package fsm

// delayedRows holds the records and session rows that are newer than the state file.
//
// Most keys are hashes, so the rows that one flush has collected would each rewrite a page of their own. Instead, rows
// stay here until they exceed a limit. A flush then writes the excess in key order, from where the previous flush
// stopped, and so sweeps the file like an elevator. Neighbors that arrived long apart share the write of their page.
type delayedRows struct {
	rows  rowsByBucket // those of the history stay empty, because it is written in order anyway
	bytes int          // the approximate memory of rows
	// urgent has those of the rows that the next flush writes in any case: see [row.isUrgent].
	urgent rowsByBucket

	// The sweep continues at this key of this bucket.
	bucket int
	key    string
}

func newDelayedRows() (d delayedRows) {
	for bucket := range d.rows {
		d.rows[bucket], d.urgent[bucket] = newRows(), newRows()
	}
	return d
}

// rowOverhead is the memory of a row apart from its key and value.
const rowOverhead = 64

func (r row) bytes() int { return len(r.key) + len(r.value) + rowOverhead }

// isUrgent reports whether delaying r would cost more than it saves. A large row shares its page with few others, but
// would push many out. A deleted row would slow down every scan that steps over it.
func (r row) isUrgent() bool { return !r.exists() || r.bytes() > 2<<10 }

func (d *delayedRows) urgentRows() int {
	return d.urgent[recordsBucket].Len() + d.urgent[sessionsBucket].Len()
}

// set adds or replaces a row. It keeps the key and the value, so they must not be parts of something larger.
func (d *delayedRows) set(bucket int, r row) {
	d.bytes += r.bytes()
	if old, replaced := d.rows[bucket].Set(r); replaced {
		d.bytes -= old.bytes()
	}
	if r.isUrgent() {
		d.urgent[bucket].Set(r)
	} else {
		d.urgent[bucket].Delete(r)
	}
}

// sweep returns the urgent rows, and as many of the next ones as must be written to leave at most limit bytes. They all
// stay until remove.
func (d *delayedRows) sweep(limit int) (due [bucketCount][]row) {
	excess := d.bytes - limit
	for bucket, urgent := range d.urgent {
		for r := range urgent.Scan {
			due[bucket] = append(due[bucket], r)
			excess -= r.bytes()
		}
	}
	for excess > 0 {
		bucket, start := d.bucket, d.key
		d.bucket, d.key = (bucket+1)%bucketCount, ""
		d.rows[bucket].Ascend(row{key: start}, func(r row) bool {
			if excess <= 0 {
				d.bucket, d.key = bucket, r.key
				return false
			}
			if !r.isUrgent() {
				due[bucket] = append(due[bucket], r)
				excess -= r.bytes()
			}
			return true
		})
	}
	return due
}

// remove drops the rows that sweep has returned.
func (d *delayedRows) remove(written [bucketCount][]row) {
	for bucket, rows := range written {
		for _, r := range rows {
			d.rows[bucket].Delete(r)
			d.bytes -= r.bytes()
		}
		d.urgent[bucket] = newRows()
	}
}

// delayLimit returns how many bytes of rows stay in memory beside a state file of fileBytes. That is a fixed share of
// the file, so the number of rows that share a page does not fall as the file grows. A small file needs none, because
// it has fewer pages than a flush has records.
func (l Limits) delayLimit(fileBytes int) int {
	const share, smallBytesPerRecord = 4, 1 << 10
	return min(l.DelayedBytes, max(0, fileBytes-l.BufferRecords*smallBytesPerRecord)/share)
}
