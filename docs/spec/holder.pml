/* The holders (holder/acquisition.go, holder/internal/core/lease.go). */
byte token[2];   /* the epoch of the lease; 0 while acquiring */
byte ends[2];    /* the time until the cluster may end the lease, on the holder's clock */

/* Lease.Remaining: the holder considers the key its own while this is positive. */
#define usable(h) max(ends[h] - (rule(Margin) -> MARGIN : 0), 0)

/* The attempt whose response a call will use. Its other attempts are Duplicate and Stray steps. */
typedef Attempt { bool open; byte age; mtype outcome; byte granted, lasts };
Attempt attempt[3];

inline clear(s) {
  attempt[s].open = false; attempt[s].age = 0;
  attempt[s].outcome = 0; attempt[s].granted = 0; attempt[s].lasts = 0
}

inline older(s) { attempt[s].age = min(attempt[s].age + attempt[s].open, TTL) }

inline tickHolders() {
  ends[0] = max(ends[0] - 1, 0); ends[1] = max(ends[1] - 1, 0);
  older(0); older(1); older(2)
}

inline request() {
  op = (token[H] == 0 -> Acquire : Renew);
  argOwner = OURS; argEpoch = token[H]; argTTL = TTL
}

inline respond() {
  witness(RetriedAcquire, result == Unchanged && remaining < TTL);
  witness(EvictedHolder, result == Lost && evicted && usable(H) > 0);
  if
  :: result == Written || result == Unchanged ->
     attempt[slot].outcome = Written; attempt[slot].granted = epoch; attempt[slot].lasts = remaining
  :: else -> attempt[slot].outcome = Lost   /* the holder treats all rejections alike */
  fi
}

inline newRequestID() { known[H] = (rule(FreshRequestID) -> 0 : known[H]) }

inline drop() { token[H] = 0; ends[H] = 0; clear(H); clear(2); newRequestID() }

/* The holder cancels its acquire, or releases its lease. The release arrives as a Stray step. */
inline giveUp() {
  released = released || token[H] != 0 && token[H] == highest;
  if :: rule(StopBeforeRelease) -> drop() :: else fi
}

hidden short proven;
inline receive() {
  proven = (rule(CountRemaining) -> attempt[slot].lasts : TTL) -
           (rule(CountFromSend) -> attempt[slot].age : 0);
  if
  :: attempt[slot].outcome == Lost -> drop()
  :: token[H] == 0 ->
     token[H] = attempt[slot].granted; ends[H] = max(proven, 0); newRequestID();
     witness(Handoff, usable(H) > 0 && token[1 - H] != 0);
     if :: usable(H) == 0 -> giveUp() :: else fi   /* granted too late */
  :: else ->
     witness(Resumption, usable(H) == 0 && proven > MARGIN);
     witness(ReorderedRenewals, proven < ends[H]);
     ends[H] = max(ends[H], proven)
  fi;
  clear(slot)
}
