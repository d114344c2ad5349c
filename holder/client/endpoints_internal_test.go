package client

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// The Python and TypeScript clients are tested with the same table.
func TestEndpointLists(t *testing.T) {
	text, err := os.ReadFile("../../clients/testdata/endpoints.json")
	require.NoError(t, err)
	var table struct {
		Cases []struct {
			Name, List string
			URLs, Go   []string
		}
	}
	require.NoError(t, json.Unmarshal(text, &table))
	require.NotEmpty(t, table.Cases)
	for _, row := range table.Cases {
		t.Run(row.Name, func(t *testing.T) {
			want := row.Go
			if want == nil {
				for _, url := range row.URLs {
					want = append(want, strings.TrimPrefix(url, "http://"))
				}
			}
			for _, endpoints := range [][]string{{row.List}, strings.Split(row.List, ",")} {
				c := &conns{endpoints: endpoints} // Dial would connect
				err := c.parseEndpoints()
				if len(want) == 0 {
					require.ErrorAs(t, err, new(*lease.InvalidError))
					continue
				}
				require.NoError(t, err)
				require.Equal(t, want, c.endpoints)
			}
		})
	}
}

func TestEndpointSchemeMustMatchTLS(t *testing.T) {
	c := &conns{endpoints: []string{"https://a,b:1"}}
	WithTLS(TLSFiles{CA: "ca.pem"})(c)
	require.NoError(t, c.parseEndpoints())
	require.Equal(t, []string{"a:443", "b:1"}, c.endpoints)
	c.endpoints = []string{"http://a:1"}
	require.ErrorContains(t, c.parseEndpoints(), "https")
}
