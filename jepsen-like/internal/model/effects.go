package model

import "github.com/leasenode/leasenode/jepsen-like/internal/history"

// effectPlan decides what the linearizability search tries for the operations that got no response. Such an operation
// is "indeterminate": it may have taken effect never, once, or several times if the client retried it. The search gets
// one copy of the operation, called an effect, for each possibility.
//
// An acquire may also need a copy for each epoch. A new key starts above the epochs of all keys that an operator has
// deleted ("retired"), so its first epoch could be 1, 4 or 9, for example. If the response to the first grant is lost,
// the search has to guess. Trying every epoch is slow, so [Check] begins with the quick plan, [assumingHighestStart].
// It uses the thorough plan, [assumingAnyStart], only if the quick one may have failed because of its assumption.
type effectPlan struct {
	pruner pruner         // leaves out the effects on which no response could depend
	starts startingEpochs // the epochs at which the key can have started
	// triesEveryStart selects the acquires to try with every starting epoch. The others get only the highest.
	triesEveryStart func(history.Op) bool
}

// assumingHighestStart assumes that the key started at the highest epoch that fits the responses. ev is a summary of
// those responses. The plan tries the other epochs only for an acquire that ev proves to have been granted.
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

// effectsToTry returns the copies of the indeterminate operations ops. An acquire that may take effect twice, at any of
// 3 starting epochs, has 6 copies. They share a request ID, so the search can grant at most one of them.
func (p effectPlan) effectsToTry(ops []history.Op) []*input {
	var effects []*input
	for _, op := range ops {
		epochChoices := 1
		if p.triesEveryStart(op) {
			epochChoices = p.starts.count()
		}
		possible := maxUnackedEffects(op)        // the attempts that may have taken effect without a response
		useful := p.pruner.observableEffects(op) // how many of them could explain some other response
		for range min(possible, useful) {
			for choice := range epochChoices {
				in := newInput(op, indeterminate)
				in.epochChoice = choice
				effects = append(effects, in)
			}
		}
	}
	return effects
}
