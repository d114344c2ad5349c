package reporter_test

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// A workload holds a lease, writes once and releases the lease.
func Example() {
	r := reporter.New(os.Stdout)
	grant := reporter.Grant{Key: "tenant/42", Epoch: 7}

	// In a real workload, call reporter.Now and then holder.Lease.Remaining, in that order.
	now, remaining := time.Second, 3*time.Second
	r.Held(grant, reporter.Span{From: now, Until: now + remaining})
	r.Wrote(reporter.Write{Key: grant.Key, Token: grant.Epoch, At: now, Accepted: true})
	r.Released(grant, now+time.Second)
	if err := r.Err(); err != nil {
		log.Fatal(err)
	}
	// Output:
	// held 7 1000000000 4000000000 tenant/42
	// wrote 7 - 1000000000 accepted tenant/42
	// released 7 2000000000 tenant/42
}

func ExampleFileResource() {
	dir, err := os.MkdirTemp("", "resource") // under the harness, use $LEASENODE_RESOURCE
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	resource := reporter.NewFileResource(dir)
	for _, token := range []uint64{7, 8, 7} {
		w, err := resource.Write(reporter.Write{Key: "tenant/42", Token: token})
		if err != nil {
			log.Print(err)
			return
		}
		fmt.Printf("write %d: token %d, accepted %t\n", w.Seq, w.Token, w.Accepted)
	}
	// Output:
	// write 1: token 7, accepted true
	// write 2: token 8, accepted true
	// write 3: token 7, accepted false
}
