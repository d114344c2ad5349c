package sample

import (
	"os"
	"testing"
)

func TestPass(t *testing.T) {
	for range 2 { // does not compile with an old -lang
		t.Log("noise")
	}
}

func TestFail(t *testing.T) { t.Error("wrong result") }

func TestSlow(t *testing.T) {
	t.Run("quick", func(*testing.T) {})
	t.Run("a+b", func(t *testing.T) {
		if testing.Short() {
			t.Skip("too slow")
		}
	})
}

func TestLong(t *testing.T) { t.Skip("left to make test-full: takes long") }

func TestExit(t *testing.T) {
	t.Log("about to exit")
	os.Exit(3)
}
