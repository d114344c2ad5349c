package retry

import (
	"math"
	"time"
)

// Priority decides who gets the next token of a [Budget].
type Priority uint8

const (
	// Repair is for the checks of silent connections, without which no retry may succeed.
	Repair Priority = iota
	// Urgent is for renewals.
	Urgent
	// Normal is for all other calls.
	Normal
	// Spare is for traffic that can wait. It gets a token only while the bucket is nearly full.
	Spare

	priorities
)

const (
	// Normal traffic can spend burst tokens quickly. It leaves the reserve to urgent traffic.
	burst    = 16
	reserve  = 6
	capacity = burst + reserve
	// spareTokens is how much of a full bucket spare traffic can spend.
	spareTokens = 4

	// refillInterval is the time in which the bucket gains a token, and also the longest pause.
	refillInterval = time.Second
	// Each missing token multiplies the pause by pauseGrowth, from 5 ms. The usual outage is an election of 20 to
	// 300 ms. Pauses that doubled could make a caller wait twice that long.
	pauseGrowth = 1.4

	// servedReward is earned by every served attempt, as in gRPC's retry throttling.
	servedReward = 0.1
	// recoveryReward is the least that a recovery earns. It exceeds the one token that the attempt has cost, so a
	// backlog drains at a rate that doubles with each round trip, as in TCP's slow start.
	recoveryReward = 2
)

// bucket is the pure core of a [Budget]: a token bucket that is also the backoff. After each token there is a pause,
// which is the longer the emptier the bucket is. So if nothing is served, the pauses grow until they equal the time in
// which a token is refilled, however many callers there are.
type bucket struct {
	// tokens is the level at takenAt, plus the rewards since. Invariant: it exceeds capacity only while callers
	// wait.
	tokens  float64
	takenAt time.Time
	// jitter scales the current pause, so that clients that fail together do not retry together. It averages a little
	// over 1, so that the reserve refills even while normal callers wait.
	jitter float64
}

func newBucket() bucket { return bucket{tokens: capacity} }

// dueAt returns when a caller with that priority may take a token.
func (b *bucket) dueAt(p Priority) time.Time {
	needed := 1.0
	if p == Spare {
		needed += capacity - spareTokens
	}
	refill := time.Duration((needed - b.tokens) * float64(refillInterval))
	return b.takenAt.Add(max(refill, b.pause(p)))
}

func (b *bucket) pause(p Priority) time.Duration {
	if b.tokens >= capacity {
		return 0
	}
	usable := b.tokens
	if p > Urgent {
		usable -= reserve
	}
	shrink := math.Pow(pauseGrowth, min(max(usable, 0), burst))
	return time.Duration(float64(refillInterval) * b.jitter / shrink)
}

// take spends a token at now, which is not before dueAt. random is from 0 to 1.
func (b *bucket) take(now time.Time, random float64) {
	refill := float64(now.Sub(b.takenAt)) / float64(refillInterval)
	level := max(b.tokens, min(b.tokens+refill, capacity))
	*b = bucket{tokens: level - 1, takenAt: now, jitter: 0.8 + random/2}
}

// add returns tokens to the bucket, up to its capacity.
func (b *bucket) add(tokens float64) { b.tokens = max(b.tokens, min(b.tokens+tokens, capacity)) }

// recovered rewards a recovery. The outage is probably over, so it also restores half of the missing tokens.
func (b *bucket) recovered() { b.tokens += recoveryReward + max(capacity-b.tokens, 0)/2 }

// dropSurplus is called when no caller waits, so that the next outage starts with an ordinary burst.
func (b *bucket) dropSurplus() { b.tokens = min(b.tokens, capacity) }
