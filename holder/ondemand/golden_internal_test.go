package ondemand

import (
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/internal/test/golden"
)

// Package group pins the encoding of the messages.
func TestGoldenNames(t *testing.T) {
	golden.Equal(t, "names.txt", fmt.Appendln(nil,
		MemberPrefix, AddressAttribute, kindOffer, kindPreparing, kindClaim, kindAssign, kindEnd, kindUnlisted, noLimit))
}
