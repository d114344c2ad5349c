package lease

// MaxEpochFloor is the highest [InitRequest.EpochFloor]. Each restore from a backup skips many epochs, so it is
// well below [MaxEpoch].
const MaxEpochFloor = 1 << 60

// InitRequest asks a node to create a cluster with the other nodes in its --cluster list.
type InitRequest struct {
	// EpochFloor makes every epoch of the new cluster greater than it: 0 to [MaxEpochFloor].
	EpochFloor uint64
	// AwaitRestore makes the new cluster reject acquires until a backup has been restored into it, and the old
	// cluster's leases have had time to expire. EpochFloor must be 0.
	AwaitRestore bool
	// DryRun checks the request and reports the ID that the cluster has or would have.
	DryRun bool
	// ExpectedID, if not empty, is the cluster ID from a dry run, which the new cluster must have. The ID depends
	// on the nodes' data directories. So if those are replaced, a delayed or retried request cannot initialize a
	// second cluster.
	ExpectedID string
	// AnyExistingFloor accepts an existing cluster whatever its floor, so that a request whose EpochFloor comes from
	// the clock can be repeated. A node of version 0.1.0 ignores it, and rejects such a repetition.
	AnyExistingFloor bool
}

// InitResult is the response to an [InitRequest].
type InitResult struct {
	ClusterID string
	// Existed reports that the cluster was already initialized.
	Existed bool
	// EpochFloor is the cluster's floor. It differs from the request's only with AnyExistingFloor.
	EpochFloor uint64
}

// InitError rejects the initialization of a cluster.
type InitError struct {
	// Problem describes the cause and how to resolve it.
	Problem string
}

func (e *InitError) Error() string { return "cannot initialize a cluster: " + e.Problem }

// Code returns [CodeInitRejected].
func (e *InitError) Code() Code { return CodeInitRejected }
