// Package proctest is for tests, also those of bench, that run programs of this module as
// processes.
//
// "make test" builds the programs once for the tests of all packages, and names their
// folder in an environment variable. Without it, as in a plain "go test", a test program
// builds what it needs when it first asks for it.
package proctest
