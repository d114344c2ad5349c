; A holder stops before a key that is attached to its session can be granted again. See README.md.
;
; timing.smt2 applies to a session as it does to a lease: what is left of a response is also left of
; the session on the leader's clock. This proof carries that from the session to two keys. It follows
; one arbitrary result of the session and one arbitrary attaching renewal of each key. That is enough,
; because every deadline that a holder derives from a session comes from one such pair.

(declare-datatypes () (
  (Rule none end-follows-session never-shorten no-resumption detach-keeps-end report-detachment
        detach-before-time invalidate-attach await-all-pages drop-on-gap report-release stop-before-release)
  (Action wait open renew-session receive-session attach receive-attach detach release release-by-other regrant)
  (Response unsent replied received discarded)
  (Key a b)))
(declare-const disabled Rule)
(define-fun on ((r Rule)) Bool (distinct disabled r))
(define-fun greater ((x Real) (y Real)) Real (ite (< x y) y x))
(define-fun lesser ((x Real) (y Real)) Real (ite (< x y) x y))

; The state before step i. The clocks are those of timing.smt2.
(declare-fun time (Int) Real)
(declare-fun clock (Int) Real)
(declare-fun now (Int) Real)
(declare-fun until (Int) Real)           ; Session.Until
(declare-fun detachments (Int) Int)
(declare-fun processed (Int) Int)        ; by the holder
(declare-fun result (Int) Response)      ; of the session's renewal
(declare-fun result-count (Int) Int)     ; its Detachments
(declare-fun promise (Int) Real)         ; its send time plus its remaining, in reference time
(declare-fun own (Key Int) Real)         ; the lease's own expiry
(declare-fun member (Key Int) Bool)      ; the cluster has the lease attached
(declare-fun replaced (Key Int) Bool)
(declare-fun renewal (Key Int) Response) ; while it is received, the holder has the lease attached
(declare-fun first (Key Int) Int)        ; the key's first detachment after that renewal, or 0
(declare-fun extended (Key Int) Bool)    ; the holder has applied the promise to the lease
(declare-fun stopped (Key Int) Bool)
; Somebody else released the key after the result. No protocol can take back what that result promised,
; but no later result may extend the lease.
(declare-fun preempted (Key Int) Bool)

; The free choices of step i.
(declare-fun action (Int) Action)
(declare-fun key (Int) Key)
(declare-fun ours (Int) Bool)            ; the request or response is the one that the proof follows
(declare-fun ttl (Int) Real)
(declare-fun keep (Int) Real)            ; the delay of a release, or 0
(declare-fun from (Int) Int)             ; a received page has the detachments after this one,
(declare-fun to (Int) Int)               ; up to this one
(declare-fun distrusts (Key Int) Bool)   ; for another reason, such as dropping the session
(define-fun does ((i Int) (x Action)) Bool (= (action i) x))
(define-fun does-to ((k Key) (i Int) (x Action)) Bool (and (does i x) (= (key i) k)))

(define-fun end ((k Key) (i Int)) Real
  (ite (and (member k i) (on end-follows-session)) (greater (own k i) (until i)) (own k i)))
(define-fun covers ((expiry Real) (i Int)) Bool (<= (- (promise i) (time i)) (greater 0.0 (- expiry (clock i)))))

(define-fun key-initial ((k Key) (i Int)) Bool (and (= (renewal k i) unsent) (= (first k i) 0)
  (not (or (member k i) (replaced k i) (extended k i) (stopped k i) (preempted k i)))))
(define-fun initial ((i Int)) Bool (and (= (clock i) (now i)) (= 0 (detachments i) (processed i))
  (= (result i) unsent) (key-initial a i) (key-initial b i)))

; A detach is an eviction, a forget, a move or a revocation. Any renewal that arrives later may attach
; the lease again.
(define-fun key-step ((k Key) (i Int) (j Int)) Bool
  (let ((attaches (does-to k i attach)) (detaches (does-to k i detach)) (foreign (does-to k i release-by-other))
        (releases (or (does-to k i release) (does-to k i release-by-other)))
        (reported (and (does i receive-session) ; SessionResult.DetachedSince
          (ite (> (from i) (processed i))
            (on drop-on-gap)
            (and (< (processed i) (first k i)) (<= (first k i) (to i))))))) (and
    (=> (or attaches detaches releases) (< (now j) (end k i)))
    (=> attaches (< (now j) (until i)))
    (=> detaches (member k i))
    (=> (does-to k i regrant) (>= (now j) (end k i)))
    (= (replaced k j) (or (replaced k i) (does-to k i regrant)))
    (= (member k j) (or attaches (and (member k i) (not detaches) (not releases))))
    (= (own k j) (ite attaches (greater (own k i) (+ (now j) (ttl i)))
      (ite (and detaches (on detach-keeps-end)) (end k i) (ite releases (lesser (end k i) (+ (now j) (keep i))) (own k i)))))
    (= (first k j) (ite (and (or (and detaches (on report-detachment)) (and releases (member k i) (on report-release)))
                             (distinct (renewal k i) unsent) (= (first k i) 0))
      (detachments j) (first k i)))

    (= (renewal k j)
      (ite (= (renewal k i) unsent) (ite (and attaches (ours i)) replied unsent)
      (ite (or (distrusts k i) (and reported (or (= (renewal k i) received) (on invalidate-attach)))) discarded
      (ite (and (= (renewal k i) replied) (does-to k i receive-attach)) received (renewal k i)))))
    (= (extended k j) (or (extended k i)
      (and (= (result j) received) (=> (on await-all-pages) (<= (result-count j) (processed j)))
           (= (ite (on detach-before-time) (renewal k j) (renewal k i)) received))))
    (= (preempted k j) (or (preempted k i) (and foreign (distinct (result i) unsent))))
    (= (stopped k j) (or (stopped k i) (and releases (not foreign) (on stop-before-release)))))))

(define-fun step ((i Int) (j Int)) Bool
  (let ((replies (and (does i renew-session) (ours i))) (receives (and (does i receive-session) (ours i)))
        (expiry (+ (now j) (ttl i)))) (and
    (> (ttl i) 0.0) (>= (keep i) 0.0) (<= 0 (from i) (to i) (detachments i))
    (ite (does i wait) (<= 0.0 (- (clock j) (clock i)) (- (time j) (time i)))
      (and (= (time j) (time i)) (= (clock j) (ite (does i open) (now i) (clock i)))))
    (<= (now i) (now j) (clock j))

    (=> (does i renew-session) (on no-resumption) (< (now j) (until i)))
    (= (until j) (ite (does i renew-session) (ite (on never-shorten) (greater (until i) expiry) expiry) (until i)))
    (= (detachments j) (+ (detachments i) (ite (and (member (key i) i) (not (member (key i) j))) 1 0)))
    (ite replies ; the invariant of timing.smt2 gives the last condition
      (and (= (result i) unsent) (= (result-count j) (detachments i)) (covers (until j) j))
      (and (= (result-count j) (result-count i)) (= (promise j) (promise i))))

    (=> receives (= (result i) replied))
    (= (result j) (ite replies replied (ite receives received (result i))))
    (= (processed j) (ite (and (does i receive-session) (> (to i) (processed i))) (to i) (processed i)))
    (key-step a i j) (key-step b i j))))

(define-fun relies ((k Key) (i Int)) Bool (and (extended k i) (not (stopped k i)) (not (preempted k i))))
(define-fun overlaps ((k Key) (i Int)) Bool (and (relies k i) (replaced k i) (< (time i) (promise i))))

(define-fun key-invariant ((k Key) (i Int)) Bool (and
  (=> (replaced k i) (<= (end k i) (now i)))
  (=> (= (renewal k i) unsent) (= (first k i) 0))
  ; A lease that the holder may count as attached is attached, or has an unprocessed detachment and
  ; lasts as long as the results before that promised.
  (=> (or (= (renewal k i) replied) (= (renewal k i) received)) (not (stopped k i)) (not (preempted k i))
    (ite (= (first k i) 0) (member k i)
      (and (< (processed i) (first k i)) (<= (first k i) (detachments i))
           (=> (distinct (result i) unsent) (< (result-count i) (first k i)) (covers (end k i) i)))))
  (=> (relies k i) (and (= (result i) received) (covers (end k i) i)))))
(define-fun invariant ((i Int)) Bool (and
  (<= (now i) (clock i)) (<= 0 (processed i) (detachments i))
  (=> (distinct (result i) unsent) (covers (until i) i))
  (key-invariant a i) (key-invariant b i)))

; The proof, without bounds. timing.smt2 continues from "remaining has elapsed" to the deadlines.
(push) (assert (= disabled none))
(echo "unsat: the session invariant holds initially")
(push) (assert (and (initial 0) (not (invariant 0)))) (check-sat) (pop)
(echo "unsat: every step preserves it")
(push) (assert (and (invariant 0) (step 0 1) (not (invariant 1)))) (check-sat) (pop)
(echo "unsat: so the session's remaining has elapsed at the next grant of either key")
(push) (assert (and (invariant 0) (or (overlaps a 0) (overlaps b 0)))) (check-sat) (pop)
(echo "unsat: no step on one key shortens the other")
(push) (assert (and (step 0 1) (= (key 0) a) (< (end b 1) (end b 0)))) (check-sat) (pop)
(pop)

; Traces of 9 steps from the initial state.
(assert (and (initial 0) (step 0 1) (step 1 2) (step 2 3) (step 3 4) (step 4 5) (step 5 6) (step 6 7) (step 7 8) (step 8 9)))
(define-fun overlaps-without ((rule Rule)) Bool (and (= disabled rule) (overlaps a 9)))
(echo "sat: a handoff of an evicted key while the session keeps the other")
(push) (assert (and (= disabled none) (= (renewal a 2) received) (= (renewal b 4) received) (does-to a 4 detach)
  (replaced a 9) (relies b 9) (< (time 9) (promise 9)) (< (own b 9) (now 9)))) (check-sat) (pop)
(echo "sat: two holders without end-follows-session") (push) (assert (overlaps-without end-follows-session)) (check-sat) (pop)
(echo "sat: two holders without never-shorten") (push) (assert (overlaps-without never-shorten)) (check-sat) (pop)
(echo "sat: two holders without no-resumption") (push) (assert (overlaps-without no-resumption)) (check-sat) (pop)
(echo "sat: two holders without detach-keeps-end") (push) (assert (overlaps-without detach-keeps-end)) (check-sat) (pop)
(echo "sat: two holders without report-detachment") (push) (assert (overlaps-without report-detachment)) (check-sat) (pop)
(echo "sat: two holders without detach-before-time") (push) (assert (overlaps-without detach-before-time)) (check-sat) (pop)
(echo "sat: two holders without invalidate-attach") (push) (assert (overlaps-without invalidate-attach)) (check-sat) (pop)
(echo "sat: two holders without await-all-pages") (push) (assert (overlaps-without await-all-pages)) (check-sat) (pop)
(echo "sat: two holders without drop-on-gap") (push) (assert (overlaps-without drop-on-gap)) (check-sat) (pop)
(echo "sat: two holders without report-release") (push) (assert (overlaps-without report-release)) (check-sat) (pop)
(echo "sat: two holders without stop-before-release") (push) (assert (overlaps-without stop-before-release)) (check-sat) (pop)
