package repo_test

import (
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A figure is a measured number. A duration is in seconds.
type figure struct {
	value     float64
	precision float64 // the value of its last digit
}

func figuresIn(text string) (figures []figure) {
	for _, found := range regexp.MustCompile(`(\d[\d,]*(?:\.(\d+))?)( m?s\b)?`).FindAllStringSubmatch(text, -1) {
		digits, decimals, unit := found[1], found[2], found[3]
		value, _ := strconv.ParseFloat(strings.ReplaceAll(digits, ",", ""), 64)
		scale := 1.0
		if unit == " ms" {
			scale = 0.001
		}
		figures = append(figures, figure{value * scale, math.Pow10(-len(decimals)) * scale})
	}
	return figures
}

// rounds reports whether f is measured, rounded to the digits of f.
func (f figure) rounds(measured figure) bool {
	return math.Abs(measured.value-f.value) <= f.precision*0.501
}

// A quotation is a figure of a page, and the cell of a report that it must round.
type quotation struct {
	phrase  string // of the page, with # for the figure
	report  string
	heading string
	row     string // the first row below the heading that begins with this
	column  int    // from 1
	unit    string // of the cell, if only its row says so
}

func checkQuotations(t *testing.T, path string, quotations []quotation) {
	page := read(t, path)
	for _, c := range quotations {
		pattern := strings.Replace(regexp.QuoteMeta(c.phrase), "#", `(\d[\d,.]*(?: m?s)?)`, 1)
		phrase := regexp.MustCompile(pattern).FindStringSubmatch(page)
		require.NotNil(t, phrase, "%s lacks %q", path, c.phrase)

		_, section, _ := strings.Cut(read(t, "bench/"+c.report+".md"), "# "+c.heading+"\n")
		row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(c.row) + `.*`).FindString(section)
		require.NotEmpty(t, row, "%s.md lacks the row %q under %q", c.report, c.row, c.heading)
		cell, _, _ := strings.Cut(strings.Split(row, "|")[c.column], " (")
		if !figuresIn(phrase[1])[0].rounds(figuresIn(cell + c.unit)[0]) {
			t.Errorf("%s says %q, but %s.md has%s", path, phrase[0], c.report, cell)
		}
	}
}

const (
	lostLeader   = "Target: no owner stops when the leader is lost"
	sharedLease  = "Acquire against a shared etcd lease"
	largestFleet = "The largest fleet that survives a failure"
)

func TestDocsReadmeFiguresMatchReports(t *testing.T) {
	checkQuotations(t, "README.md", []quotation{
		{"a median of **#**", "RESULTS", "Failover", "median outage", 3, ""},
		{"against # in etcd", "RESULTS", "Failover", "median outage", 2, ""},
		{"they stop for **#**", "GRAY", lostLeader, "leader powered off", 8, ""},
		{"**, against #.\n", "GRAY", lostLeader, " | etcd", 8, ""},
		{"make **# acquires/s", "RESULTS", "Acquire", "rate of 128 clients", 4, ""},
		{"ZooKeeper makes #,", "RESULTS", "Acquire", "rate of 128 clients", 3, ""},
		{"etcd # if", "RESULTS", sharedLease, "rate of 128 clients", 2, ""},
		{"or # with a lease per key", "RESULTS", "Acquire", "rate of 128 clients", 2, ""},
		{"at # per acquire", "RESULTS", "Acquire", "p50 of 1 client", 4, ""},
		{"per acquire against #.", "RESULTS", "Acquire", "p50 of 1 client", 3, ""},
		{"writes # GB a day", "RESULTS", "20 idle locks", "written by the leader", 4, ""},
		{"of # with a local directory", "SQLITE", "Writes", "write at 1 MB", 2, " ms"},
		{"and # with an S3 server", "SQLITE", "Writes", "write at 1 MB", 4, " ms"},
	})
}

func TestDocsPerformanceFiguresMatchReports(t *testing.T) {
	const fleets, slowDisk = "Fleets that were tried", sharedLease + " (+2 ms per sync)"
	checkQuotations(t, "docs/internals/performance.md", []quotation{
		{"median of 20 | **#**", "RESULTS", "Failover", "median outage", 3, ""},
		{"** (worst: #) |", "RESULTS", "Failover", "worst outage", 3, ""},
		{") | # (worst:", "RESULTS", "Failover", "median outage", 2, ""},
		{" s (worst: #) |\n", "RESULTS", "Failover", "worst outage", 2, ""},
		{"median of 5 | **#**", "GRAY", lostLeader, "leader powered off", 8, ""},
		{"128 clients, keys sharing an etcd lease | **#**", "RESULTS", sharedLease, "rate of 128 clients", 3, ""},
		{"** | # |\n| Acquires/s, 128 clients, one", "RESULTS", sharedLease, "rate of 128 clients", 2, ""},
		{"128 clients, one etcd lease per key | **#**", "RESULTS", "Acquire", "rate of 128 clients", 4, ""},
		{"** | # |\n| The same with mutual TLS", "RESULTS", "Acquire", "rate of 128 clients", 2, ""},
		{"measured separately | **#**", "RESULTS", "Acquire with TLS", "rate of 128 clients |", 3, ""},
		{"** (# without)", "RESULTS", "Acquire with TLS", "rate of 128 clients without TLS", 3, ""},
		{"without) | # (", "RESULTS", "Acquire with TLS", "rate of 128 clients |", 2, ""},
		{"(# without) |\n", "RESULTS", "Acquire with TLS", "rate of 128 clients without TLS", 2, ""},
		{"1 client, keys sharing an etcd lease | **#**", "RESULTS", sharedLease, "rate of 1 client", 3, ""},
		{"** | # |\n| Latency of those", "RESULTS", sharedLease, "rate of 1 client", 2, ""},
		{"to each sync | **#**", "RESULTS", slowDisk, "p50 of 1 client", 3, ""},
		{"** | # |\n| Linearizable reads", "RESULTS", slowDisk, "p50 of 1 client", 2, ""},
		{"in the state, one etcd lease per client | **#**", "RESULTS", "With 200,000 keys", "acquires of 128", 4, ""},
		{"** | # |\n| Acquires/s, 1 client", "RESULTS", "With 200,000 keys", "acquires of 128", 2, ""},
		{"reads/s, 128 clients | **#**", "RESULTS", "Linearizable read", "reads of 128", 3, ""},
		{"** | # |\n| Time from a write", "RESULTS", "Linearizable read", "reads of 128", 2, ""},
		{"event at a follower | # |", "RESULTS", "Watch", "p50 of 1 watcher at a follower", 4, ""},
		{" ms | # |\n| The same until", "RESULTS", "Watch", "p50 of 1 watcher at a follower", 2, ""},
		{"watchers have it | # |", "RESULTS", "Watch", "p50 of 1,000 watchers", 4, ""},
		{"**#** |\n| Cores to hold 10,000", "RESULTS", "Watch", "p50 of 1,000 watchers", 2, ""},
		{"keys, one etcd lease per key | **#**", "FLEET", "Resources", "10k | leasenode", 4, ""},
		{"** | # |\n| Cores to hold 100,000", "FLEET", "Resources", "10k | etcd-per-key", 4, ""},
		{"one etcd lease per client | # |", "FLEET", "Resources", "100k | leasenode", 4, ""},
		{"**#** |\n| Largest fleet", "FLEET", "Resources", "100k | etcd-per-holder", 4, ""},
		{"cores per node | # |", "FLEET", largestFleet, "libraries | 10s | 3.333s | 8s | leasenode", 7, ""},
		{"**#** |\n| The same for proxies", "FLEET", largestFleet, "libraries | 10s | 3.333s | 8s | etcd", 7, ""},
		{"for proxies | **#**", "FLEET", largestFleet, "proxies | 3.5s | 350ms | 2.8s | leasenode", 7, ""},
		{"** | # |\n| Cores of the leader", "FLEET", largestFleet, "proxies | 3.5s | 350ms | 2.8s | etcd", 7, ""},
		{"100 proxies | # |", "FLEET", fleets, "proxies | leasenode | 100", 6, ""},
		{"| **#** |\n\n", "FLEET", fleets, "proxies | etcd | 100", 6, ""},
	})
}

func TestDocsSizingFiguresMatchReports(t *testing.T) {
	checkQuotations(t, "docs/operations/sizing.md", []quotation{
		{"it fitted # library clients", "FLEET", largestFleet, "libraries | 10s | 3.333s | 8s | leasenode", 7, ""},
		{"of 10 s, or # proxies", "FLEET", largestFleet, "proxies | 3.5s | 350ms | 2.8s | leasenode", 7, ""},
	})
}
