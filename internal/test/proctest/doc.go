// Package proctest provides this module's binaries to tests that run them as processes.
//
// "make test" builds them once and sets [DirEnv]. With plain "go test", each package builds them on
// first use.
package proctest
