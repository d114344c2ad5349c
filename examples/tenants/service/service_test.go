package service_test

import (
	"context"
	"regexp"
	"testing"
)

// PUT /ann/milk adds the note "milk" for the user ann, and GET /ann lists her notes. A response is summarized as
// "owner: number=note@epoch ...". So "r2: 1=milk@1 2=bread@2" means that r2 responded, and that the first note was
// written at epoch 1 and the second at epoch 2. A failure is summarized as its status code. sendLocal prevents
// forwarding, so a replica that is not the owner responds with 421.
//
// A replica "publishes" each write to w.bucket, from which the next owner loads the notes. r.cluster is the replica's
// connection to the cluster, and w.clock is the clock of all leases.

// anyObjectName matches every object in the bucket.
var anyObjectName = regexp.MustCompile(``)

func TestTakeoverPreservesWrites(t *testing.T) {
	w := newHarness(t)
	r1 := w.start("r1")
	r2 := w.start("r2")
	w.want(r1.send("PUT", "/ann/milk"), "r1: 1=milk@1")
	w.want(r2.send("PUT", "/ann/bread"), "r1: 2=bread@1")
	w.want(r2.send("PUT", "/bob/milk"), "r2: 1=milk@1")
	w.want(r2.sendLocal("GET", "/ann"), "421")
	r1.stop()
	w.want(r2.send("GET", "/ann"), "r2: 1=milk@1 2=bread@1")
	w.want(r2.send("PUT", "/ann/milk"), "r2: 1=milk@1") // a retry
	w.want(r2.send("PUT", "/ann/jam"), "r2: 3=jam@2")
}

func TestUnpublishedWritesAreNotVisible(t *testing.T) {
	w := newHarness(t)
	r1 := w.start("r1")
	r2 := w.start("r2")
	w.want(r1.send("PUT", "/ann/milk"), "r1: 1=milk@1")
	w.bucket.Partition()
	w.want(r1.send("PUT", "/ann/bread"), "500")
	w.want(r1.send("GET", "/ann"), "500") // it would expose the unpublished write
	w.bucket.Heal()
	w.want(r1.send("GET", "/ann"), "r1: 1=milk@1 2=bread@1")
	w.bucket.FailNextPut(anyObjectName)
	w.want(r1.send("PUT", "/ann/jam"), "500")
	r1.stop() // publishes it
	w.want(r2.send("GET", "/ann"), "r2: 1=milk@1 2=bread@1 3=jam@1")
}

func TestFormerOwnerRejectsRequests(t *testing.T) {
	w := newHarness(t)
	r1 := w.start("r1")
	r2 := w.start("r2")
	w.want(r1.send("PUT", "/ann/milk"), "r1: 1=milk@1")
	r1.cluster.Partition()
	w.clock.Advance(ttl)
	w.want(r2.send("PUT", "/ann/bread"), "r2: 2=bread@2")
	w.want(r1.sendLocal("GET", "/ann"), "421")
	w.want(r1.sendLocal("PUT", "/ann/jam"), "421")
	r1.cluster.Heal()
	w.want(r1.send("GET", "/ann"), "r2: 1=milk@1 2=bread@2")
}

// r1's lease expires during an upload, so the write must fail. Its retry at r2 must leave exactly one note.
func TestWriteThatOutlastsLeaseIsNotAcknowledged(t *testing.T) {
	w := newHarness(t)
	r1 := w.start("r1")
	r2 := w.start("r2")
	w.want(r1.send("GET", "/ann"), "r1:")
	r1.cluster.Partition()
	w.bucket.SlowPuts(anyObjectName, func(context.Context) { w.clock.Advance(ttl) })
	w.want(r1.send("PUT", "/ann/milk"), "500")
	w.bucket.SlowPuts(nil, nil)
	r1.cluster.Heal()
	// The note has epoch 1 or 2, because the fence may or may not have canceled r1's upload.
	const withoutEpoch = "r2: 1=milk@"
	w.want(r2.send("PUT", "/ann/milk")[:len(withoutEpoch)], withoutEpoch)
}

// r1's lease expires in the middle of a read, which must then fail.
func TestReadThatOutlastsLeaseFails(t *testing.T) {
	w := newHarness(t)
	r1 := w.start("r1")
	w.want(r1.send("GET", "/ann"), "r1:")
	r1.cluster.Partition()
	// The clock jumps by a TTL after two more readings, which are normally the checks at the start of the request. The
	// result is then 500. If the holder reads the clock too, the jump comes before those checks, and the result is 421.
	w.clock.Arm(2, ttl)
	if got := r1.sendLocal("GET", "/ann"); got != "421" {
		w.want(got, "500")
	}
	r1.cluster.Heal()
}
