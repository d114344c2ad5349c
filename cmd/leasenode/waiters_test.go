package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func TestWaiters(t *testing.T) {
	i := invocation{cluster: fakeCluster{waiters: []lease.Waiter{
		{Position: 1, Owner: "a", Waited: 90 * time.Second},
		{Position: 2, Owner: "b\u202e", Waited: 1500 * time.Millisecond, Absent: true},
		{Position: 3, Owner: "c"},
	}}}
	check(t, "json", i.run("waiters", "k", "-o", "json"), outcome{0, `{"key":"k","waiters":[` +
		`{"position":1,"owner":"a","waited_ms":90000,"absent":false},` +
		`{"position":2,"owner":"b\u202e","waited_ms":1500,"absent":true},` +
		`{"position":3,"owner":"c","waited_ms":0,"absent":false}]}` + "\n", ""})
	table := i.run("waiters", "k").stdout
	for _, want := range []string{"POSITION", "1m30s", "1.5s", "yes"} {
		if !strings.Contains(table, want) {
			t.Errorf("no %q in\n%s", want, table)
		}
	}
	if strings.Contains(table, "\u202e") {
		t.Errorf("what does not print is printed: %q", table)
	}
	none := invocation{cluster: fakeCluster{}}
	check(t, "none", none.run("waiters", "k").stdout, "no waiters for k\n")
	check(t, "none in json", none.run("waiters", "k", "-o", "json").stdout, `{"key":"k","waiters":[]}`+"\n")
	check(t, "an empty key", none.run("waiters", "").code, exitUsage)
	check(t, "no key", none.run("waiters").code, exitUsage)
}
