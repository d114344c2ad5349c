package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// pages reads raft.db without bbolt, which can crash or loop on a corrupt file. [pages.walk] visits the keys, and
// verifies the file's structure on the way: it reads no page twice, and checks each offset before it uses it.
// bbolt can safely open a file that passes.
//
// A bbolt file is a B+ tree of pages of one size. Pages 0 and 1 are meta pages, which transactions write
// alternately. The newer one points to the root tree, whose values are buckets. Each bucket is another tree.
//
// Every page begins with a header. In a branch or a leaf, count elements follow. Sizes are in bytes, and
// numbers have the machine's byte order:
//
//	header         = id:8 flags:2 count:2 overflow:4
//	meta           = magic:4 version:4 pageSize:4 flags:4 bucket:16 freelist:8 end:8 transaction:8 checksum:8
//	branch element = offset:4 keySize:4 child:8
//	leaf element   = flags:4 offset:4 keySize:4 valueSize:4
//	bucket         = root:8 sequence:8, and an inline leaf page if root is 0
//
// overflow is the number of following pages that belong to this one. offset is the distance from the element
// to its key, and the value follows the key.
type pages struct {
	r    io.ReaderAt
	path string
	meta boltMeta
	// lastTransactionEmpty means that the newest transaction was empty: any change moves the root to
	// another page.
	lastTransactionEmpty bool
	// buckets are the names of the buckets that the latest walk read.
	buckets []string
	// seen are the pages that the latest walk read.
	seen []bool
}

// boltMeta has the fields of a meta page that a walk needs.
type boltMeta struct {
	pageSize uint64
	root     uint64
	// end is the number of the page after the last one that was ever used.
	end         uint64
	transaction uint64
}

const (
	boltMagic   = 0xED0CDAED
	boltVersion = 2

	// The sizes of the structures above, in bytes.
	pageHeader   = 16
	metaBytes    = 64
	elementBytes = 16
	bucketHeader = 16

	flagBranch    = 1 // in a page's header
	flagLeaf      = 2 // in a page's header
	elementBucket = 1 // the flags of a leaf element whose value is a bucket

	// Limits on plausible values.
	minPageSize = 1 << 10
	maxPageSize = 1 << 24
	maxDepth    = 64
	metaPages   = 2
	minPages    = 4 // the size of a new file

	// The offsets of the fields in a meta.
	metaVersionAt     = 4
	metaPageSizeAt    = 8
	metaRootAt        = 16
	metaEndAt         = 40
	metaTransactionAt = 48
	metaSumAt         = 56
)

// visit is called for each key and value of a bucket, ascending by key.
type visit func(bucket string, key, value []byte) error

// openPages reads the meta pages of a file of size bytes. Both must be valid.
func openPages(r io.ReaderAt, path string, size int64) (*pages, error) {
	p := &pages{r: r, path: path}
	if size == 0 {
		return nil, p.corrupt("offset 0", "file is empty")
	}

	first, err := p.readMeta(0)
	if err != nil {
		return nil, err
	}

	second, err := p.readMeta(first.pageSize)
	if err != nil {
		return nil, err
	}

	p.meta = first
	if second.transaction > first.transaction {
		p.meta = second
	}

	// Transactions write the two pages alternately, so their numbers must be consecutive.
	older := min(first.transaction, second.transaction)
	if first.pageSize != second.pageSize || older != p.meta.transaction-1 {
		return nil, p.corrupt("offset 0", "meta pages do not match")
	}
	if filePages := uint64(size) / p.meta.pageSize; p.meta.end < minPages || filePages < p.meta.end {
		return nil, p.corrupt(
			fmt.Sprintf("offset %d", size),
			fmt.Sprintf("unexpected end of file, expected %d pages of %d bytes", p.meta.end, p.meta.pageSize),
		)
	}
	p.lastTransactionEmpty = first.root == second.root && first.end == second.end
	return p, nil
}

func (p *pages) corrupt(location, problem string) error {
	return &CorruptError{File: p.path, Location: location, Problem: problem}
}

func (p *pages) corruptPage(id uint64, format string, args ...any) error {
	return p.corrupt(fmt.Sprintf("page %d (offset %d)", id, id*p.meta.pageSize), fmt.Sprintf(format, args...))
}

// readMeta reads and verifies the meta page at a byte offset.
func (p *pages) readMeta(offset uint64) (boltMeta, error) {
	location := fmt.Sprintf("offset %d", offset)
	var b [pageHeader + metaBytes]byte
	if err := p.read(b[:], offset); err != nil {
		return boltMeta{}, err
	}

	m := b[pageHeader:]
	sum := fnv.New64a()
	_, _ = sum.Write(m[:metaSumAt])
	order := binary.NativeEndian
	switch {
	case order.Uint32(m) != boltMagic || order.Uint32(m[metaVersionAt:]) != boltVersion:
		return boltMeta{}, p.corrupt(location, "not a leasenode log file")
	case sum.Sum64() != order.Uint64(m[metaSumAt:]):
		return boltMeta{}, p.corrupt(location, "checksum mismatch in the meta page")
	}

	found := boltMeta{
		pageSize:    uint64(order.Uint32(m[metaPageSizeAt:])),
		root:        order.Uint64(m[metaRootAt:]),
		end:         order.Uint64(m[metaEndAt:]),
		transaction: order.Uint64(m[metaTransactionAt:]),
	}
	if found.pageSize < minPageSize || found.pageSize > maxPageSize {
		return boltMeta{}, p.corrupt(location, "invalid page size")
	}
	return found, nil
}

// read fills b. If the file is too short, the error is a [*CorruptError].
func (p *pages) read(b []byte, offset uint64) error {
	_, err := p.r.ReadAt(b, int64(offset))
	if errors.Is(err, io.EOF) {
		return p.corrupt(fmt.Sprintf("offset %d", offset), "unexpected end of file")
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", p.path, err)
	}
	return nil
}

// selection is the part of a tree that is read.
type selection int

const (
	allKeys selection = iota
	lastKey           // only the highest key, under which the metadata record is stored
)

// start returns the first selected element of a page with count elements.
func (s selection) start(count int) int {
	if s == lastKey {
		return max(count-1, 0) // an empty page has no last element
	}
	return 0
}

// walk calls do for the selected keys of each bucket.
func (p *pages) walk(keys selection, do visit) error {
	p.buckets = nil
	p.seen = make([]bool, p.meta.end)
	return p.walkTree(span{page: p.meta.root}, func(e leafElement) error { return p.walkBucket(e, keys, do) })
}

// walkBucket calls do for the selected keys of the bucket that e, an element of the root tree, describes.
func (p *pages) walkBucket(e leafElement, keys selection, do visit) error {
	if e.flags != elementBucket || len(e.value) < bucketHeader {
		return p.corruptPage(e.page, "not a valid bucket")
	}
	p.buckets = append(p.buckets, string(e.key))
	each := func(inner leafElement) error {
		if inner.flags != 0 {
			return p.corruptPage(inner.page, "unknown element flags %x", inner.flags)
		}
		return do(string(e.key), inner.key, inner.value)
	}
	if root := binary.NativeEndian.Uint64(e.value); root != 0 {
		return p.walkTree(span{page: root, keys: keys}, each)
	}

	// A small bucket has no page of its own. Its only leaf is stored in the value.
	inline := boltPage{id: e.page, data: e.value[bucketHeader:]}
	if len(inline.data) < pageHeader || inline.storedID() != 0 || inline.flags() != flagLeaf {
		return p.corruptPage(e.page, "invalid bucket %q", e.key)
	}
	return p.walkLeaf(span{page: e.page, keys: keys}, inline, each)
}

// span is a page and the range of keys below it: from low, inclusive, to high, exclusive. nil
// means no bound.
type span struct {
	page      uint64
	low, high []byte
	depth     int
	keys      selection
}

func (s span) has(key []byte) bool {
	return bytes.Compare(key, s.low) >= 0 && (s.high == nil || bytes.Compare(key, s.high) < 0)
}

// allows reports whether key can be the next key of the page. previous is nil for the first one that is read.
func (s span) allows(key, previous []byte) bool {
	return len(key) > 0 && s.has(key) && bytes.Compare(previous, key) < 0
}

// boltPage is the content of a page, which was read from the location id. storedID is what its header claims.
type boltPage struct {
	id   uint64
	data []byte
}

func (page boltPage) storedID() uint64 { return binary.NativeEndian.Uint64(page.data) }
func (page boltPage) flags() uint16    { return binary.NativeEndian.Uint16(page.data[8:]) }
func (page boltPage) count() int       { return int(binary.NativeEndian.Uint16(page.data[10:])) }

// bytesAt returns size bytes of the page at position.
func (page boltPage) bytesAt(position, size uint64) ([]byte, bool) {
	if end := position + size; end <= uint64(len(page.data)) {
		return page.data[position:end:end], true
	}
	return nil, false
}

type leafElement struct {
	page       uint64
	flags      uint32
	key, value []byte
}

// branchElement returns the key and the child of element i, or false if it does not lie within the page.
func (page boltPage) branchElement(i int) (key []byte, child uint64, ok bool) {
	position := uint64(pageHeader + i*elementBytes)
	element, ok := page.bytesAt(position, elementBytes)
	if !ok {
		return nil, 0, false
	}

	offset := uint64(binary.NativeEndian.Uint32(element))
	keySize := uint64(binary.NativeEndian.Uint32(element[4:]))
	child = binary.NativeEndian.Uint64(element[8:])
	key, ok = page.bytesAt(position+offset, keySize)
	return key, child, ok
}

// leafElement returns element i, or false if it does not lie within the page.
func (page boltPage) leafElement(i int) (leafElement, bool) {
	position := uint64(pageHeader + i*elementBytes)
	element, ok := page.bytesAt(position, elementBytes)
	if !ok {
		return leafElement{}, false
	}

	flags := binary.NativeEndian.Uint32(element)
	offset := uint64(binary.NativeEndian.Uint32(element[4:]))
	keySize := uint64(binary.NativeEndian.Uint32(element[8:]))
	valueSize := uint64(binary.NativeEndian.Uint32(element[12:]))
	key, hasKey := page.bytesAt(position+offset, keySize)
	value, hasValue := page.bytesAt(position+offset+keySize, valueSize)
	return leafElement{page: page.id, flags: flags, key: key, value: value}, hasKey && hasValue
}

// load reads a page with its overflow pages. It fails if this walk has read one of them before.
func (p *pages) load(id uint64) (boltPage, error) {
	if id < metaPages || id >= p.meta.end {
		return boltPage{}, p.corruptPage(id, "page reference is out of range")
	}
	page := boltPage{id: id, data: make([]byte, p.meta.pageSize)}
	if err := p.read(page.data, id*p.meta.pageSize); err != nil {
		return boltPage{}, err
	}

	overflow := uint64(binary.NativeEndian.Uint32(page.data[12:]))
	if page.storedID() != id || overflow >= p.meta.end-id {
		return boltPage{}, p.corruptPage(id, "invalid page header")
	}

	for i := id; i <= id+overflow; i++ {
		if p.seen[i] {
			return boltPage{}, p.corruptPage(i, "page is referenced twice")
		}
		p.seen[i] = true
	}

	if overflow > 0 {
		page.data = append(page.data, make([]byte, overflow*p.meta.pageSize)...)
		if err := p.read(page.data[p.meta.pageSize:], (id+1)*p.meta.pageSize); err != nil {
			return boltPage{}, err
		}
	}
	return page, nil
}

// walkTree calls do for the selected leaf elements below a page, in key order.
func (p *pages) walkTree(at span, do func(leafElement) error) error {
	page, err := p.load(at.page)
	if err != nil {
		return err
	}
	switch {
	case page.flags() == flagLeaf:
		return p.walkLeaf(at, page, do)
	case page.flags() == flagBranch && page.count() > 0 && at.depth < maxDepth:
		return p.walkBranch(at, page, do)
	default:
		return p.corruptPage(page.id, "page is neither a branch nor a leaf")
	}
}

// walkBranch verifies a branch page, and descends into its selected children. Each child covers the keys from
// its own up to that of the next child.
func (p *pages) walkBranch(at span, page boltPage, do func(leafElement) error) error {
	var children []span
	var previousKey []byte
	for i := range page.count() {
		key, child, ok := page.branchElement(i)
		if !ok || !at.allows(key, previousKey) {
			return p.corruptPage(page.id, "invalid element %d", i)
		}
		if i > 0 {
			children[i-1].high = key
		}
		children = append(children, span{page: child, low: key, high: at.high, depth: at.depth + 1, keys: at.keys})
		previousKey = key
	}

	for _, child := range children[at.keys.start(len(children)):] {
		if err := p.walkTree(child, do); err != nil {
			return err
		}
	}
	return nil
}

// walkLeaf verifies the selected elements of a leaf page, and calls do for each.
func (p *pages) walkLeaf(at span, page boltPage, do func(leafElement) error) error {
	var previousKey []byte
	for i := at.keys.start(page.count()); i < page.count(); i++ {
		e, ok := page.leafElement(i)
		if !ok || !at.allows(e.key, previousKey) {
			return p.corruptPage(page.id, "invalid element %d", i)
		}
		if err := do(e); err != nil {
			return err
		}
		previousKey = e.key
	}
	return nil
}
