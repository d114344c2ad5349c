// Package browsertest has the tests of the page that drive a browser as a person would. It is a
// module of its own, so that the program does not depend on what they need; `make test-modules MODULES=internal/server/webui/browsertest` runs
// them.
package browsertest
