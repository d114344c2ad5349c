// Package containertest has no code, only tests that run the images in containers: the tour of
// deploy/compose/README.md as it stands, volumes that cannot be used, and addresses that change.
// They are skipped where there is no container engine. The certificates of the tour are also tested
// without one, with processes in place of the containers.
package containertest
