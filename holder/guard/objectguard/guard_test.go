package objectguard_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/holder/guard/objectguard"
	"github.com/leasenode/leasenode/lease"
)

func TestConformance(t *testing.T) {
	bucket := guardtest.NewBucket()
	subject := guardtest.ForBucket(func(context.Context) (objectguard.Bucket, error) { return bucket, nil })
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
	}
}

func token(epoch uint64) guard.Token { return guard.Token{Key: "orders/7", Epoch: epoch} }

// Former owners cannot change what Claim has returned.
func TestClaimStopsOlderWriters(t *testing.T) {
	ctx, g := t.Context(), objectguard.New(guardtest.NewBucket())
	if body, err := g.Claim(ctx, "7", token(1)); body != nil || err != nil {
		t.Fatalf("first Claim = %q, %v, want nil, nil", body, err)
	}
	require.NoError(t, g.Write(ctx, "7", token(1), []byte("a\nb")))
	if body, err := g.Claim(ctx, "7", token(2)); string(body) != "a\nb" || err != nil {
		t.Fatalf("second Claim = %q, %v, want the body written at epoch 1", body, err)
	}
	if err := g.Write(ctx, "7", token(1), nil); lease.CodeOf(err) != guard.CodeStale {
		t.Errorf("Write at epoch 1 = %v, want a StaleError", err)
	}
	body, writer, err := g.Read(ctx, "7")
	if string(body) != "a\nb" || writer != token(2) || err != nil {
		t.Errorf("Read = %q by %v, %v, want the original body at epoch 2", body, writer, err)
	}
}

// A guard overwrites neither objects without a token nor those of other keys, whose epochs are not
// comparable.
func TestForeignObjectsAreNotOverwritten(t *testing.T) {
	ctx, bucket := t.Context(), guardtest.NewBucket()
	g := objectguard.New(bucket)
	for i, body := range []string{"", "plain", `{"leasenode_key":"orders/7","leasenode_epoch":"1"}`, `{"leasenode_key":"orders/7","leasenode_epoch":"0"}` + "\n", `{"leasenode_key":"orders/8","leasenode_epoch":"1"}` + "\n"} {
		name := fmt.Sprint(i)
		require.NoError(t, bucket.Put(ctx, name, objectguard.Object{Body: []byte(body)}))
		if err := g.Write(ctx, name, token(9), nil); err == nil {
			t.Errorf("%q was overwritten", body)
		}
		if stored, err := bucket.Get(ctx, name); string(stored.Body) != body || err != nil {
			t.Errorf("object %q changed to %q, %v", body, stored.Body, err)
		}
	}
}

func TestUpdateWritesNothingIfCallbackFails(t *testing.T) {
	ctx, g := t.Context(), objectguard.New(guardtest.NewBucket())
	rejected := errors.New("rejected")
	if _, err := g.Update(ctx, "7", token(1), func([]byte) ([]byte, error) { return nil, rejected }); !errors.Is(err, rejected) {
		t.Errorf("Update = %v, want the callback's error", err)
	}
	if _, _, err := g.Read(ctx, "7"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Read = %v, want ErrNotExist", err)
	}
}

// FuzzRead checks that every object is either rejected or survives a round trip.
func FuzzRead(f *testing.F) {
	f.Add([]byte(`{"leasenode_key":"orders/7","leasenode_epoch":"12"}` + "\nbody"))
	f.Add([]byte("\n"))
	f.Fuzz(func(t *testing.T, object []byte) {
		ctx, bucket := t.Context(), guardtest.NewBucket()
		require.NoError(t, bucket.Put(ctx, "7", objectguard.Object{Body: object}))
		g := objectguard.New(bucket)
		body, writer, err := g.Read(ctx, "7")
		if err != nil {
			return
		}
		require.NoError(t, g.Write(ctx, "7", writer, body))
		if reread, rereadWriter, err := g.Read(ctx, "7"); !bytes.Equal(reread, body) || rereadWriter != writer || err != nil {
			t.Errorf("round trip of %q by %v = %q by %v, %v", body, writer, reread, rereadWriter, err)
		}
	})
}

// busy is a bucket in which every put conflicts.
type busy struct{ *guardtest.Bucket }

func (busy) Put(context.Context, string, objectguard.Object) error { return objectguard.ErrChanged }

func TestContentionEndsWithTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	calls := 0
	_, err := objectguard.New(busy{guardtest.NewBucket()}).Update(ctx, "7", token(1), func([]byte) ([]byte, error) {
		if calls++; calls == 3 {
			cancel()
		}
		return nil, nil
	})
	if !errors.Is(err, context.Canceled) || calls != 3 {
		t.Errorf("Update = %v after %d calls, want Canceled after 3", err, calls)
	}
}
