package fsm

// delayedRows holds the records and session rows that are newer than the state file.
//
// Most keys are hashes, so the rows that one flush has collected would each rewrite a page of their own. Instead, rows
// stay here until they exceed a limit. A flush then writes the excess in key order, from where the previous flush
// stopped, and so sweeps the file like an elevator. Neighbors that arrived long apart share the write of their page.
type delayedRows struct {
	rows  rowsByBucket // those of the history stay empty, because it is written in order anyway
	bytes int          // the approximate memory of rows

	// The sweep continues at this key of this bucket.
	bucket int
	key    string
}

func newDelayedRows() (d delayedRows) {
	for bucket := range d.rows {
		d.rows[bucket] = newRows()
	}
	return d
}

// rowOverhead is the memory of a row apart from its key and value.
const rowOverhead = 64

func (r row) bytes() int { return len(r.key) + len(r.value) + rowOverhead }

// set adds or replaces a row. It keeps the key and the value, so they must not be parts of something larger.
func (d *delayedRows) set(bucket int, r row) {
	d.bytes += r.bytes()
	if old, replaced := d.rows[bucket].Set(r); replaced {
		d.bytes -= old.bytes()
	}
}

// sweep returns the next rows, as many as must be written to leave at most limit bytes. They stay until remove.
func (d *delayedRows) sweep(limit int) (due [bucketCount][]row) {
	excess := d.bytes - limit
	for excess > 0 {
		bucket, start := d.bucket, d.key
		d.bucket, d.key = (bucket+1)%bucketCount, ""
		d.rows[bucket].Ascend(row{key: start}, func(r row) bool {
			if excess <= 0 {
				d.bucket, d.key = bucket, r.key
				return false
			}
			due[bucket] = append(due[bucket], r)
			excess -= r.bytes()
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
	}
}

// delayLimit returns how many bytes of rows stay in memory beside a state file of fileBytes. That is a fixed share of
// the file, so the number of rows that share a page does not fall as the file grows. A small file needs none, because
// it has fewer pages than a flush has records.
func (l Limits) delayLimit(fileBytes int) int {
	const share, smallBytesPerRecord = 4, 1 << 10
	return min(l.DelayedBytes, max(0, fileBytes-l.BufferRecords*smallBytesPerRecord)/share)
}
