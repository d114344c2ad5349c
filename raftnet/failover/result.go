package failover

// ProbeResult is the result of a suspicion, a label of leasenode_failover_probes_total.
type ProbeResult string

// The results.
const (
	// ResultAlive and ResultUnclear: the leader's connections have closed, but it answers that it
	// is the leader, or there is no clear answer.
	ResultAlive   ProbeResult = "alive"
	ResultUnclear ProbeResult = "unclear"
	// ResultSuspected: this node finds the leader gone. One of the following results comes next.
	ResultSuspected ProbeResult = "suspected"
	ResultDenied    ProbeResult = "denied"     // no majority agrees
	ResultStoodDown ProbeResult = "stood_down" // another node stands for election, or the leader is back
	ResultWon       ProbeResult = "won"        // this node stood for election and won
	ResultLost      ProbeResult = "lost"       // this node stood for election and lost
)

// Results returns all results.
func Results() []ProbeResult {
	return []ProbeResult{ResultAlive, ResultUnclear, ResultSuspected, ResultDenied, ResultStoodDown, ResultWon, ResultLost}
}

// record counts and logs a result.
func (d *Detector) record(s LeaderOfTerm, result ProbeResult, reason string) {
	if d.cfg.Count != nil {
		d.cfg.Count(result)
	}
	log, about := d.cfg.Logger, []any{"leader", s.ID, "term", s.Term}
	switch result {
	case ResultSuspected:
		log.Info("failover: the leader's process seems to be gone: its connections closed, and it refuses new ones or no longer leads", about...)
	case ResultDenied:
		log.Warn("failover: this node cannot reach the leader, but no majority confirms that it is gone; the leader stays", about...)
	case ResultStoodDown:
		log.Info("failover: this node does not stand for election", append(about, "reason", reason)...)
	case ResultWon:
		log.Info("failover: this node is elected leader", about...)
	case ResultLost:
		log.Info("failover: election lost", about...)
	default:
		log.Debug("failover: the leader's connections closed", append(about, "result", string(result))...)
	}
}
