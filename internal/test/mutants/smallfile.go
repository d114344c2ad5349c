package mutants

// reloadedFiles are mutants of package smallfile that keep a revoked caller in.
func reloadedFiles() []Mutant {
	const pkg = "./internal/base/smallfile"
	return guardsOf(pkg, "TestReaderSeesEveryChangeOfAFile", "a file is read again, also behind a link", []guard{
		{"link-is-read-only-once", "smallfile.go", "os.Stat(path)", "os.Lstat(path)"},
	})
}
