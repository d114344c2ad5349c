package node_test

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestNodesServeThePageAndTellWhere(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	addrs := c.serveWeb()
	c.startAll()
	c.leader()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		_, status := ask(t, "http://"+addrs[1]+"/v1/status", "")
		members, missing := status.text("members"), ""
		for _, addr := range addrs {
			if !strings.Contains(members, `"web_addr":"`+addr+`"`) {
				missing = addr
			}
		}
		if missing == "" {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("no member is at %s: %s", missing, members)
		}
	}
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
