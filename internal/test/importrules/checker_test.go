package importrules_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// graph is what each package imports directly, tests aside; ours without the module's
// path.
type graph map[string][]string

// violations returns what is wrong in g, in order.
func violations(g graph, ours func(string) bool) []string {
	var found []string
	for _, pkg := range slices.Sorted(maps.Keys(g)) {
		if !ours(pkg) {
			continue
		}
		r, known := rowOf(pkg)
		if !known {
			found = append(found, fmt.Sprintf("%s is in no row: say what it may import", pkg))
			continue
		}
		for _, dep := range g[pkg] {
			if fault := fault(r, dep, ours(dep)); fault != "" {
				found = append(found, fmt.Sprintf("%s imports %s: %s", pkg, dep, fault))
			}
		}
		for _, b := range bans() {
			if !fits(b.packages, pkg) {
				continue
			}
			for _, dep := range reached(g, pkg) {
				if !ours(dep) && slices.ContainsFunc(b.forbidden, func(f string) bool { return f != r.exempt && within(dep, f) }) {
					found = append(found, fmt.Sprintf("%s has %s in its program: %s", pkg, dep, b.why))
				}
			}
		}
	}
	return found
}

// fault returns why a package of r may not import dep, or "".
func fault(r row, dep string, ours bool) string {
	switch {
	case !ours && dep == "testing" && !r.support:
		return "it is no support of tests"
	case !ours:
		return ""
	case !slices.ContainsFunc(r.may, func(pattern string) bool { return fits(pattern, dep) }):
		return fmt.Sprintf("it may import %q of ours", r.may)
	default:
		if to, known := rowOf(dep); known && to.support && !r.support {
			return "that is a support of tests"
		}
		return ""
	}
}

// rowOf returns the row with the longest pattern that fits pkg.
func rowOf(pkg string) (best row, known bool) {
	for _, r := range rows() {
		if fits(r.packages, pkg) && (!known || len(strings.TrimSuffix(r.packages, "/...")) > len(strings.TrimSuffix(best.packages, "/...")) || r.packages == pkg) {
			best, known = r, true
		}
	}
	return best, known
}

func fits(pattern, pkg string) bool {
	if above, all := strings.CutSuffix(pattern, "/..."); all {
		return pkg == above || strings.HasPrefix(pkg, above+"/")
	}
	return pkg == pattern
}

// within reports whether the package of another module, or of the standard library, is
// what forbidden stands for.
func within(pkg, forbidden string) bool {
	if forbidden == std {
		first, _, _ := strings.Cut(pkg, "/")
		return strings.Contains(first, ".")
	}
	return pkg == forbidden || strings.HasPrefix(pkg, forbidden+"/")
}

// reached returns all that pkg imports, directly or not, in order.
func reached(g graph, pkg string) []string {
	seen := map[string]bool{}
	var walk func(string)
	walk = func(p string) {
		for _, dep := range g[p] {
			if !seen[dep] {
				seen[dep] = true
				walk(dep)
			}
		}
	}
	walk(pkg)
	return slices.Sorted(maps.Keys(seen))
}
