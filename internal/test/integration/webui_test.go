package integration_test

import (
	"net/http"
	"strings"
	"testing"
)

func TestWebUIIsServedOnTheAPIPort(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	addrs := c.APIs
	c.startAll()
	c.leader()
	for _, addr := range addrs {
		result, err := http.Get("http://" + addr + "/")
		if err != nil {
			t.Fatal(err)
		}
		_ = result.Body.Close()
		if kind := result.Header.Get("Content-Type"); result.StatusCode != http.StatusOK || !strings.HasPrefix(kind, "text/html") {
			t.Errorf("%s: %s, %s", addr, result.Status, kind)
		}
	}
}
