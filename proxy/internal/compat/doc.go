// Package compat tests "leasenode proxy" with third-party servers and their own clients. It has
// only tests, which "make test-compat" runs. Start with TestCompatibility.
//
// The tests execute the commands and the HAProxy configuration of docs/guides/compatibility.md.
// The applications in testdata/servers know nothing about leasenode. Each appends the edits that it
// serves to the key's journal, a file that all replicas share. The users in testdata/clients print
// the outcome of each edit. The tests compare the outcomes, the journals and the cluster's epochs.
//
// To add an application, write a server, a client, a section of the guide and a row in applications.
//
// TestRecipes runs the applications in testdata/recipes with --sqlite, by the commands of
// docs/guides/frameworks.md. If you change a file that the guide shows, change the guide too.
//
// TestLeader runs Gitea, Django and Node-RED with --key main, by the commands of docs/guides/leader.md.
// The scripts in testdata/leaders install them and set up their timers.
//
// TestPrioritiesGuide runs the commands of docs/guides/priorities.md. It is part of the ordinary slow tests.
package compat
