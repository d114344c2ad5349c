// Command demo is one replica of a service that runs behind "leasenode proxy". It counts each
// tenant's requests in memory, which works because they all reach the tenant's one owner.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"sync"
)

type tenant struct {
	epoch    string
	requests int
}

func main() {
	hostname, err := os.Hostname()
	if err != nil {
		log.Fatal(err)
	}
	var mu sync.Mutex
	tenants := map[string]tenant{}

	http.HandleFunc("/tenants/{key}/", func(w http.ResponseWriter, r *http.Request) {
		key, epoch := r.Header.Get("Leasenode-Key"), r.Header.Get("Leasenode-Epoch")
		mu.Lock()
		t := tenants[key]
		if t.epoch != epoch {
			// The tenant may have been elsewhere. A real service reloads its state here.
			t = tenant{epoch: epoch}
		}
		t.requests++
		tenants[key] = t
		mu.Unlock()
		fmt.Fprintf(w, "%s epoch %s request %d\n", hostname, t.epoch, t.requests)
	})
	// Only the proxy may connect, because any other client could forge the headers.
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}
