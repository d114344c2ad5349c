package httpguard_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/httpguard"
)

// The service maps each request to a key, and clients send their tokens. In production, store the
// epochs with the data, as sqlguard does, and send guard.TokenOf(l).
func Example() {
	var mu sync.Mutex
	newest := map[string]uint64{}
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock() // until the read or write completes
		defer mu.Unlock()
		token, err := httpguard.TokenOf(r.Header)
		if err == nil {
			err = token.ValidateFor("accounts" + r.URL.Path)
		}
		if err == nil {
			err = token.CheckAgainst(newest[token.Key])
		}
		if err != nil {
			httpguard.WriteError(w, err)
			return
		}
		newest[token.Key] = token.Epoch
		_, _ = io.WriteString(w, "balance: 100")
	}))
	defer service.Close()

	send := func(method, body string, token guard.Token) {
		request, err := http.NewRequest(method, service.URL+"/7", strings.NewReader(body))
		if err != nil {
			panic(err)
		}
		httpguard.SetToken(request.Header, token)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			panic(err)
		}
		defer response.Body.Close()
		fmt.Println(response.Status, httpguard.ErrorOf(response))
	}
	send(http.MethodGet, "", guard.Token{Key: "accounts/7", Epoch: 2}) // a read fences the former owner too
	send(http.MethodPut, "balance: 70", guard.Token{Key: "accounts/7", Epoch: 1})
	// Output:
	// 200 OK <nil>
	// 412 Precondition Failed stale fencing token for "accounts/7": epoch 1 is older than 2; the key has a new owner, stop writing
}
