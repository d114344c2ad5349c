package local

import (
	"hash/crc32"
	"maps"
	"slices"
)

// This file decides which content the database file may have. It does no I/O; see verify.go.

// checksums has a checksum for each page of a database file.
type checksums struct {
	sums []uint32 // by page number, minus 1
}

// unknownSum stands for a page that was neither read nor written yet. It matches any content.
const unknownSum = 0

func pageSum(page []byte) uint32 { return max(crc32.ChecksumIEEE(page), unknownSum+1) }

func (c checksums) clone() checksums { return checksums{slices.Clone(c.sums)} }

func (c checksums) pages() uint32 { return uint32(len(c.sums)) }

func (c checksums) of(number uint32) uint32 {
	if number > c.pages() {
		return unknownSum
	}
	return c.sums[number-1]
}

func (c *checksums) set(number, sum uint32) {
	c.resize(max(number, c.pages()))
	c.sums[number-1] = sum
}

func (c *checksums) resize(pages uint32) {
	kept := min(pages, c.pages())
	c.sums = append(c.sums[:kept], make([]uint32, pages-kept)...)
}

// unknownPages returns the numbers of the pages without a checksum, in order.
func (c checksums) unknownPages() (numbers []uint32) {
	for i, sum := range c.sums {
		if sum == unknownSum {
			numbers = append(numbers, uint32(i+1))
		}
	}
	return numbers
}

// comparison checks a database file after a checkpoint, or what may have been one.
type comparison struct {
	*checksums
	replaced map[uint32][]uint32 // the former checksums of the pages that the checkpoint has covered
	differs  map[uint32]uint32   // the actual checksums of the pages that are not as expected
}

func (c *checksums) compare() comparison {
	return comparison{checksums: c, replaced: map[uint32][]uint32{}, differs: map[uint32]uint32{}}
}

// expect applies the next frame that a checkpoint has covered.
func (c comparison) expect(header frameHeader, sum uint32) {
	c.replaced[header.Page] = append(c.replaced[header.Page], c.of(header.Page))
	c.set(header.Page, sum)
	if header.Commit != 0 {
		c.resize(header.Commit)
	}
}

// sample returns the pages that the checkpoint has covered, the last page, and up to limit others at even intervals, in
// order. Successive rounds select different ones.
func (c comparison) sample(limit, round uint32) []uint32 {
	numbers := slices.AppendSeq([]uint32{c.pages()}, maps.Keys(c.replaced))
	interval := c.pages()/limit + 1
	for number := 1 + round%interval; number < c.pages(); number += interval {
		numbers = append(numbers, number)
	}
	numbers = slices.DeleteFunc(numbers, func(number uint32) bool { return number == 0 || number > c.pages() })
	slices.Sort(numbers)
	return slices.Compact(numbers)
}

// observe records the checksum that a page has in the file.
func (c comparison) observe(number, sum uint32) {
	if expected := c.of(number); expected != unknownSum && expected != sum {
		c.differs[number] = sum
	}
	c.set(number, sum)
}

// unexplained returns a page that SQLite cannot have left as it is, or 0. later has the frames that no checkpoint has
// covered, of which one in progress may have written the first inProgress.
func (c comparison) unexplained(later []frameHeader, inProgress int) uint32 {
	fewestPages := c.pages()
	for i, header := range later {
		if header.Commit != 0 {
			fewestPages = min(fewestPages, header.Commit)
		}
		sum, differs := c.differs[header.Page]
		if !differs {
			continue
		}
		// A checkpoint skips a page that has a later frame.
		former := c.replaced[header.Page]
		skipped := slices.Contains(former, sum) || slices.Contains(former, unknownSum)
		if skipped || i < inProgress {
			delete(c.differs, header.Page)
		}
	}
	for number := range c.differs {
		if number <= fewestPages { // a checkpoint also skips the pages by which the database has shrunk since
			return number
		}
	}
	return 0
}
