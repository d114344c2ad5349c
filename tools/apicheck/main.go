// Command apicheck uses apidiff to compare the public Go API with a baseline, and fails on
// incompatible changes. Unlike the apidiff command, it can omit unstable and internal packages
// from the baseline, and reports the result in its exit code.
//
//	apicheck -baseline FILE [-write] MODULE_DIRECTORY
package main

import (
	"errors"
	"flag"
	"fmt"
	"go/types"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

const module = "github.com/leasenode/leasenode"

func main() {
	baseline := flag.String("baseline", "", "baseline `file`")
	write := flag.Bool("write", false, "replace the baseline with the current API")
	flag.Parse()
	action := check
	if *write {
		action = writeBaseline
	}

	current, err := load(flag.Arg(0))
	if err == nil {
		err = action(*baseline, current)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

// isPublic reports whether the compatibility guarantee covers p.
func isPublic(p *packages.Package) bool {
	unstable := []string{
		module + "/api", module + "/fsm", module + "/raftnet", module + "/node", module + "/proxy",
		module + "/admin/backup", module + "/admin/inspect", module + "/holder/ondemand",
	}
	isLibrary := p.Name != "main" && len(p.GoFiles) > 0
	isInternal := strings.Contains(p.PkgPath+"/", "/internal/")
	return isLibrary && !isInternal && !slices.Contains(unstable, p.PkgPath)
}

// load type-checks the module in dir and returns its public packages.
func load(dir string) ([]*types.Package, error) {
	// NeedDeps loads everything from source, which is much faster than compiling it.
	const mode = packages.NeedName | packages.NeedFiles | packages.NeedTypes | packages.NeedSyntax |
		packages.NeedImports | packages.NeedDeps
	env := append(os.Environ(), "GOOS=linux", "CGO_ENABLED=0")
	loaded, err := packages.Load(&packages.Config{Mode: mode, Dir: dir, Env: env}, "./...")
	if err != nil {
		return nil, err
	}
	if packages.PrintErrors(loaded) > 0 {
		return nil, fmt.Errorf("%s does not compile", dir)
	}
	var public []*types.Package
	for _, p := range loaded {
		if isPublic(p) {
			public = append(public, p.Types)
		}
	}
	return public, nil
}

// check returns an error that lists the incompatible changes from the baseline file to current.
func check(baseline string, current []*types.Package) error {
	released, err := readBaseline(baseline)
	if err != nil {
		return err
	}

	report := apidiff.ModuleChanges(
		&apidiff.Module{Path: module, Packages: released},
		&apidiff.Module{Path: module, Packages: current},
	)

	var errs []error
	for _, change := range report.Changes {
		if !change.Compatible && !extendsStore(change) {
			errs = append(errs, fmt.Errorf("incompatible change: %s", change.Message))
		}
	}
	return errors.Join(errs...)
}

// extendsStore reports whether change adds a method to lease.Store, whose documentation allows that.
func extendsStore(change apidiff.Change) bool {
	return strings.HasPrefix(change.Message, "./lease.Store.") && strings.HasSuffix(change.Message, ": added")
}
