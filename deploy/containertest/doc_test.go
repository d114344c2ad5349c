// Package containertest tests the container images: the demo in deploy/compose/README.md, unusable
// volumes, and changing addresses. These tests need a container engine, except the test of the TLS
// configuration, which runs local processes.
package containertest
