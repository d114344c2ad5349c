package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// effectPlan decides what the search tries for the operations without a response.
//
// Once keys have been retired, a new key can start at several epochs, such as 1, 4 or 9. If the response to its first
// grant is lost, the search has to guess which. Trying them all is slow, so there is a quick plan and a thorough one.
type effectPlan struct {
	pruner pruner
	starts startingEpochs
	// triesEveryStart selects the acquires to try with every starting epoch. The others get only the highest.
	triesEveryStart func(history.Op) bool
}

// assumingHighestStart assumes that the key started at the highest epoch that fits the responses.
func assumingHighestStart(ev *evidence, starts startingEpochs) effectPlan {
	return effectPlan{
		pruner:          pruner{evidence: ev, firstEpoch: starts.highestForNewKey()},
		starts:          starts,
		triesEveryStart: ev.provesGranted,
	}
}

// assumingAnyStart lets the key start at any epoch that the cluster allows.
func assumingAnyStart(ev *evidence, starts startingEpochs) effectPlan {
	return effectPlan{
		pruner:          pruner{evidence: ev, firstEpoch: 1},
		starts:          starts,
		triesEveryStart: func(op history.Op) bool { return op.Kind == history.Acquire },
	}
}

// effectsToTry returns a copy of each indeterminate operation for each time that it may take effect, and for each epoch
// at which it may start the key. Copies of an acquire share a request ID, so at most one of them is granted.
func (p effectPlan) effectsToTry(ops []history.Op) []*input {
	var effects []*input
	for _, op := range ops {
		epochChoices := 1
		if p.triesEveryStart(op) {
			epochChoices = p.starts.count()
		}
		for range min(maxUnackedEffects(op), p.pruner.observableEffects(op)) {
			for choice := range epochChoices {
				in := newInput(op, indeterminate)
				in.epochChoice = choice
				effects = append(effects, in)
			}
		}
	}
	return effects
}
