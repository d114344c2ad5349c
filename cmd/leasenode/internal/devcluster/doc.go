// Package devcluster runs a cluster of real nodes on this machine, one process per node:
// it is "leasenode dev" without its flags and tables.
//
// [Run] starts the nodes, reports those that exit, and restarts one when [Restart], in
// another process, asks for it. It stops all nodes before it returns. Should its process be
// killed, the nodes end too.
//
// Messages name flags of "leasenode dev". Start reading at Run; plan.go says which ports,
// directories and arguments the nodes get, and layout.go which files are in the folder of
// the cluster.
package devcluster
