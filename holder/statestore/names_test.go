package statestore

import (
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/lease"
)

// An object's name has two parts. keyDir escapes the lease's key, and a ref gives the object's epoch, generation and
// number, each padded to 20 digits so that names sort in the order of writing.

// Names are part of the storage format and must never change.
func TestObjectNames(t *testing.T) {
	long := strings.Repeat("ä", lease.MaxKeyBytes/2) // its name is cut off, and ends with a hash of the key
	for key, want := range map[string]string{
		"orders":      "orders",
		"orders/7":    "orders_2f7",
		"orders_2f7":  "orders_5f2f7",
		"Orders.eu-1": "_4frders.eu-1",
		"..":          "_2e.",
		"ä":           "_c3_a4",
		long:          strings.Repeat("_c3_a4", 15) + "__080cf4f42be27583303f1d18f51c4f6666bf3f95fdefa52ddda27b4462a31835",
	} {
		if got := keyDir(key); got != want {
			t.Errorf("keyDir(%.20q) = %s, want %s", key, got, want)
		}
	}
	r := ref{epoch: math.MaxUint64, generation: 2, number: 7}
	if got := r.String(); got != "18446744073709551615/00000000000000000002/00000000000000000007" {
		t.Errorf("ref.String() = %s, want three numbers padded to 20 digits", got)
	}
}

// Different keys must get different, valid directory names.
func TestKeyDirIsUnique(t *testing.T) {
	// The first generator uses few characters, so that it produces near collisions such as "/" and "_2f".
	keys := rapid.OneOf(rapid.StringMatching(`[a-c_./2f]{1,12}`), rapid.StringN(1, -1, lease.MaxKeyBytes))
	rapid.Check(t, func(t *rapid.T) {
		a := keys.Draw(t, "a")
		b := keys.Draw(t, "b")
		dirA := keyDir(a)
		dirB := keyDir(b)
		if (a == b) != (dirA == dirB) {
			t.Errorf("keyDir(%q) = %s, and keyDir(%q) = %s", a, dirA, b, dirB)
		}
		if _, err := (&Directory{}).path(dirA); err != nil || len(dirA) > 200 {
			t.Errorf("path(%s) of %d bytes = %v, want a valid name of at most 200 bytes", dirA, len(dirA), err)
		}
	})
}

func TestRefRoundTripAndOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a := ref{rapid.Uint64Min(1).Draw(t, "epoch"), rapid.Uint64().Draw(t, "generation"), rapid.Uint64().Draw(t, "number")}
		b := ref{rapid.Uint64Min(1).Draw(t, "epoch"), rapid.Uint64().Draw(t, "generation"), rapid.Uint64().Draw(t, "number")}
		if got, ok := parseRef(a.String()); !ok || got != a {
			t.Errorf("parseRef(%s) = %v, want the same ref", a, got)
		}
		if a.before(b) != (a.String() < b.String()) {
			t.Errorf("%s and %s do not sort numerically", a, b)
		}
	})

	const one, rest = "00000000000000000001", "/00000000000000000001/00000000000000000001"
	for _, s := range []string{
		"",
		"1/1/1",              // not padded
		one, one + "/" + one, // too few parts
		one + rest + "/1",             // too many
		one + rest + "x",              // trailing garbage
		"00000000000000000000" + rest, // epoch 0
		"99999999999999999999" + rest, // overflows uint64
	} {
		if got, ok := parseRef(s); ok {
			t.Errorf("parseRef(%q) = %v, want a failure", s, got)
		}
	}
}

// Future versions must be able to read this format.
func TestObjectFormat(t *testing.T) {
	h := header{Key: "orders/7", Owner: "r1", Attempt: "X-1", From: "00000000000000000001/00000000000000000001/00000000000000000002"}
	const want = `{"leasenode_state":1,"key":"orders/7","owner":"r1","attempt":"X-1","from":"00000000000000000001/00000000000000000001/00000000000000000002","bytes":9,"sha256":"99b6542cfb69cc694a262655c51967190379170ba3a92a00febaf3c324a5c004"}` + "\nthe\nstate"
	object, err := encode(h, []byte("the\nstate"))
	if err != nil || string(object) != want {
		t.Errorf("encode = %s, %v, want %s", object, err, want)
	}
	if got, checkpoint, err := decode([]byte(want)); err != nil || got.From != h.From || string(checkpoint) != "the\nstate" {
		t.Errorf("decode = %+v, %q, %v, want the encoded header and checkpoint", got, checkpoint, err)
	}
}

func FuzzDecode(f *testing.F) {
	object, err := encode(header{Key: "k", Owner: "o", Attempt: "a-1"}, []byte("checkpoint"))
	require.NoError(f, err)
	f.Add(object)
	f.Add([]byte("{}\n"))
	f.Fuzz(func(t *testing.T, object []byte) {
		h, checkpoint, err := decode(object)
		if err == nil && h.Bytes != len(checkpoint) {
			t.Errorf("decode = %+v with %d bytes, want the length in the header", h, len(checkpoint))
		}
	})
}
