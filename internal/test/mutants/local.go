package mutants

// pageSizes are mutants of package local that are correct only for the usual size of a page.
func pageSizes() []Mutant {
	const pkg = "./proxy/internal/tenantdb/internal/local"
	return guardsOf(pkg, "TestCaptureFollowsRandomWritesAndCheckpoints", "safety does not depend on the size of a page", []guard{
		{"capture-assumes-page-size", "capture.go", "int64(number-1)*s.state.pageSize()", "int64(number-1)*4096"},
	})
}
