package main

import (
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

// loadWith loads a sample module in which changes replace the source of some packages.
func loadWith(t *testing.T, changes map[string]string) []*types.Package {
	t.Helper()
	sources := map[string]string{}
	for _, dir := range []string{"lease", "api", "api/leasepb", "internal/x", "holder/ondemand"} {
		sources[dir] = "package p; func F() {}"
	}
	maps.Copy(sources, changes)
	files := fstest.MapFS{"go.mod": {Data: []byte("module " + module + "\ngo 1.27.0\n")}}
	for dir, source := range sources {
		files[dir+"/p.go"] = &fstest.MapFile{Data: []byte(source)}
	}
	root := t.TempDir()
	if err := os.CopyFS(root, files); err != nil {
		t.Fatal(err)
	}
	pkgs, err := load(root)
	if err != nil {
		t.Fatal(err)
	}
	return pkgs
}

func TestCheck(t *testing.T) {
	baseline := filepath.Join(t.TempDir(), "go.zip")
	if err := writeBaseline(baseline, loadWith(t, nil)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, dir, source string
		breaking          bool
	}{
		{"added function", "lease", "package p; func F() {}; func G() {}", false},
		{"added package", "holder", "package p", false},
		{"unstable package", "api", "package p", false},
		{"ondemand", "holder/ondemand", "package p", false},
		{"internal package", "internal/x", "package p", false},
		{"changed signature", "lease", "package p; func F(int) {}", true},
		{"removed function", "api/leasepb", "package p", true},
		{"removed package", "lease", "package main; func main() {}", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := check(baseline, loadWith(t, map[string]string{c.dir: c.source}))
			if (err != nil) != c.breaking {
				t.Errorf("got %v, want breaking = %t", err, c.breaking)
			}
		})
	}
}

func TestCheckLetsOnlyStoreGainMethods(t *testing.T) {
	withMethods := func(store, clock string) []*types.Package {
		source := "package p; type Store interface{" + store + "}; type Clock interface{" + clock + "}"
		return loadWith(t, map[string]string{"lease": source})
	}
	baseline := filepath.Join(t.TempDir(), "go.zip")
	if err := writeBaseline(baseline, withMethods("A()", "C()")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		store, clock string
		breaking     bool
	}{{"A(); B()", "C()", false}, {"B()", "C()", true}, {"A()", "C(); D()", true}} {
		if err := check(baseline, withMethods(c.store, c.clock)); (err != nil) != c.breaking {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
