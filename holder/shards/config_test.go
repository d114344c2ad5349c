package shards_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/lease"
)

func TestNewRejectsInvalidConfig(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*shards.Config)
		want   string
	}{
		"no keys":                {func(c *shards.Config) { c.Keys = nil }, "keys"},
		"too many keys":          {func(c *shards.Config) { c.Keys = make([]string, shards.MaxKeys+1) }, "keys"},
		"duplicate key":          {func(c *shards.Config) { c.Keys = []string{"a", "a"} }, `"a" twice`},
		"a bad key":              {func(c *shards.Config) { c.Keys = []string{"a\n"} }, "key"},
		"key with member prefix": {func(c *shards.Config) { c.Keys = []string{"members/a"} }, "members/"},
		"no prefix":              {func(c *shards.Config) { c.MemberPrefix = "" }, "member_prefix"},
		"a blank name":           {func(c *shards.Config) { c.Member = " " }, "member"},
		"a name too long":        {func(c *shards.Config) { c.Member = strings.Repeat("x", 512) }, "key"},
		"blank owner":            {func(c *shards.Config) { c.Holder.Owner = " " }, "owner"},
		"manual renewals":        {func(c *shards.Config) { c.Holder.Renewal = holder.Manual }, "renewal"},
		"no work":                {func(c *shards.Config) { c.Work = nil }, "work"},
		"negative moves":         {func(c *shards.Config) { c.MaxMoves = -1 }, "max_moves"},
		"negative delay":         {func(c *shards.Config) { c.JoinDelay = -time.Second }, "join_delay"},
		"reserved attribute":     {func(c *shards.Config) { c.Holder.Attributes = map[string]string{"shards-keys": "x"} }, "attributes"},
		"attributes too long": {func(c *shards.Config) {
			c.Holder.Attributes = map[string]string{"x": strings.Repeat("x", lease.MaxAttributeBytes-1)}
		}, "attributes"},
	} {
		config := shards.Config{
			MemberPrefix: "members/", Keys: []string{"a"},
			Work: func(context.Context, *holder.Lease) error { return nil },
		}
		_, err := shards.New(nil, config)
		require.NoError(t, err)
		c.change(&config)
		_, err = shards.New(nil, config)
		if lease.CodeOf(err) != lease.CodeInvalid || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: New = %v, want INVALID with %q", name, err, c.want)
		}
	}
}
