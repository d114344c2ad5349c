// Package nemesis generates fault schedules from a seed and injects them into a cluster.
//
// [Plan] is deterministic. The resulting [Schedule] is plain data that you can save, replay and
// minimize with [Shrink]. [Run] applies it to a real or simulated [faults.Target], and always heals
// the target before it returns.
//
// A schedule consists of phases. Each injects a random combination of faults, heals them, and
// leaves time for recovery. Only the leader is resolved at run time; a step that targets it also
// names a fallback node.
//
// A schedule fixes the faults and their timing, but not process scheduling, so a replay can have a
// different outcome.
//
// Start reading at [Kinds]; effect.go implements the faults.
package nemesis
