package peers

import (
	"flag"
	"reflect"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/bench/internal/plan"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

func TestFlags(t *testing.T) {
	all := defaultPhases()
	for line, want := range map[string]Suite{
		"":                          {total: plan.Full, only: all},
		"--quick":                   {total: plan.Quick, quick: true, only: all},
		"--only failover --kills 3": {total: plan.Full, kills: 3, only: []string{"failover"}},
	} {
		want.plan, _ = plan.New(want.total)
		var got Suite
		if err := suite.Parse(&got, &flag.FlagSet{}, strings.Fields(line)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("Parse(%q) = %+v, %v, want %+v", line, got, err, want)
		}
	}
}
