package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

func TestWaiters(t *testing.T) {
	i := invocation{cluster: fakeCluster{waiters: []lease.Waiter{
		{Position: 1, Owner: "a", Waited: 90 * time.Second},
		{Position: 2, Owner: "b\u202e", Waited: 1500 * time.Millisecond, Absent: true},
		{Position: 3, Owner: "c"},
	}}}
	assert.Equal(t, outcome{0, `{"key":"k","waiters":[` +
		`{"position":1,"owner":"a","waited_ms":90000,"absent":false},` +
		`{"position":2,"owner":"b\u202e","waited_ms":1500,"absent":true},` +
		`{"position":3,"owner":"c","waited_ms":0,"absent":false}]}` + "\n", ""}, i.run("waiters", "k", "-o", "json"), "json")
	table := i.run("waiters", "k").stdout
	for _, want := range []string{"POSITION", "1m30s", "1.5s", "yes"} {
		assert.Contains(t, table, want)
	}
	if strings.Contains(table, "\u202e") {
		t.Errorf("the table contains an unescaped control character: %q", table)
	}
	none := invocation{cluster: fakeCluster{}}
	assert.Equal(t, "no waiters for k\n", none.run("waiters", "k").stdout, "none")
	assert.Equal(t, `{"key":"k","waiters":[]}`+"\n", none.run("waiters", "k", "-o", "json").stdout, "none in json")
	assert.Equal(t, exitUsage, none.run("waiters", "").code, "an empty key")
	assert.Equal(t, exitUsage, none.run("waiters").code, "no key")
}
