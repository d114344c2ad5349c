package main

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
)

// The guide's rollback takes the time from a line of the log.
func TestParseAtAcceptsTimesOfTheLog(t *testing.T) {
	for _, zone := range []*time.Location{time.UTC, time.FixedZone("", 3600), time.FixedZone("", -(3*3600 + 1800))} {
		want := time.Date(2030, 3, 1, 4, 5, 6, 507_000_000, zone)
		for _, layout := range []string{hclog.TimeFormat, hclog.TimeFormatJSON} {
			got, err := parseAt(want.Format(layout), time.Now())
			require.NoError(t, err)
			require.WithinDuration(t, want, got.At, 0)
		}
	}
}
