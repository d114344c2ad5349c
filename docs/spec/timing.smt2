; A holder stops before its key can be granted again. See README.md; run "make spec".
;
; The model follows one arbitrary grant and one arbitrary attempt to acquire or renew it. That is
; enough, because a holder's deadline is the latest of those of its successful attempts.
; Times are real numbers of milliseconds. Each check prints its expected result first.

; The margins of the code. A test in package holder compares them.
(define-fun default-margin () Real (/ 1.0 5.0)) ; of the TTL
(define-fun hard-share () Real (/ 1.0 2.0)) ; of the margin, left at the hard deadline

(declare-datatypes () (
  (Rule none count-from-send stamp-after-arrival term-check late-anchor retry-remaining round-down
        never-shorten await-expiry stop-before-release hold-off margin scale-margin drift-bound)
  (Action wait send stamp open tick acquire retry renew release restore regrant)
  (Attempt unsent sent stamped replied)
  (Grant pending current restored replaced)))
(declare-const disabled Rule)
(define-fun on ((r Rule)) Bool (distinct disabled r))
(define-fun lesser ((a Real) (b Real)) Real (ite (< a b) a b))
(define-fun greater ((a Real) (b Real)) Real (ite (< a b) b a))

; The state before step i.
(declare-fun time (Int) Real)      ; reference time: no leader's clock runs faster
(declare-fun term (Int) Int)       ; of the committed log
(declare-fun clock (Int) Real)     ; leadership.reading of that term's leader
(declare-fun now (Int) Real)       ; the cluster clock in the log
(declare-fun until (Int) Real)     ; the end of the lease or, after a restore, of the hold-off
(declare-fun longest (Int) Real)   ; the longest TTL so far
(declare-fun grant (Int) Grant)
(declare-fun stopped (Int) Bool)   ; the holder has ended the lease for good
(declare-fun attempt (Int) Attempt)
(declare-fun sent-at (Int) Real)   ; the time from which the holder counts
(declare-fun stamp-term (Int) Int) ; the attempt's fsm.Stamp
(declare-fun stamp-reading (Int) Real)
(declare-fun remaining (Int) Real) ; in the attempt's response

; The free choices of step i.
(declare-fun action (Int) Action)
(declare-fun ours (Int) Bool)      ; the entry is the attempt, not another request or a duplicate
(declare-fun entry-term (Int) Int)
(declare-fun reading (Int) Real)
(declare-fun ttl (Int) Real)
(define-fun does ((i Int) (a Action)) Bool (= (action i) a))

(define-fun initial ((i Int)) Bool (and
  (= 0.0 (time i) (longest i)) (= (term i) 1) (= (clock i) (now i) (until i))
  (= (grant i) pending) (= (attempt i) unsent) (not (stopped i))))

(define-fun step ((i Int) (j Int)) Bool
  (let ((responds (or (does i acquire) (does i retry) (does i renew))))
  (let ((applies (or responds (does i tick) (does i release) (does i regrant)))
        (replies (and responds (ours i)))
        (in-term (= (entry-term i) (term i)))
        (end (+ (now j) (ttl i)))) (and
    (> (ttl i) 0.0) (<= 1 (entry-term i) (term i))
    (ite (does i wait) (>= (time j) (time i)) (= (time j) (time i)))

    ; raftnet/clock.go, term.go. A new leader continues from the log; its clock is paused until
    ; it reads its anchor. A restored cluster starts at any time.
    (= (term j) (+ (term i) (ite (or (does i open) (does i restore)) 1 0)))
    (ite (does i wait) (<= 0.0 (- (clock j) (clock i)) (- (time j) (time i)))
    (ite (does i open) (<= 0.0 (- (clock j) (now i)) (ite (on late-anchor) 0.0 (time i)))
      (= (clock j) (ite (does i restore) (now j) (clock i)))))

    ; raftnet/proposer.go. The reading of a deposed leader is arbitrary.
    (=> (does i send) (= (attempt i) unsent))
    (ite (does i stamp)
      (and (= (attempt i) sent) (= (stamp-term j) (entry-term i))
           (=> in-term (ite (on stamp-after-arrival)
             (= (stamp-reading j) (clock i)) (<= (now i) (stamp-reading j) (clock i)))))
      (and (= (stamp-term j) (stamp-term i)) (= (stamp-reading j) (stamp-reading i))))
    (= (attempt j) (ite (does i send) sent (ite (does i stamp) stamped (ite replies replied (attempt i)))))

    ; fsm/apply_entry.go. Entries are applied after any delay, in any order. A rejected mutation is a tick.
    (ite replies
      (and (= (attempt i) stamped) (= (entry-term i) (stamp-term i)) (= (reading i) (stamp-reading i)))
      (=> in-term (<= (reading i) (clock i))))
    (=> applies (on term-check) in-term)
    (or (does i restore) (= (now j) (ite applies (greater (now i) (reading i)) (now i))))
    (=> (does i acquire) (= (grant i) pending))
    (=> (or (does i retry) (does i renew) (does i release)) (and (= (grant i) current) (< (now j) (until i))))
    (=> (does i regrant) (and (distinct (grant i) pending) (=> (on await-expiry) (>= (now j) (until i)))))
    (= (grant j) (ite (does i acquire) current (ite (does i regrant) replaced
      (ite (and (does i restore) (= (grant i) current)) restored (grant i)))))
    (= (longest j) (ite (or (does i acquire) (does i renew)) (greater (longest i) (ttl i)) (longest i)))
    (ite (does i restore) ; admin/backup/restore.go
      (>= (until j) (+ (now j) (ite (on hold-off) (longest i) 0.0)))
      (= (until j) (ite (does i acquire) end
        (ite (does i renew) (ite (on never-shorten) (greater (until i) end) end)
        (ite (does i release) (now j) (until i))))))
    (ite replies ; internal/rpc/wire/result.go rounds to milliseconds
      (<= 0.0 (remaining j) (ite (and (does i retry) (on retry-remaining))
        (lesser (ttl i) (+ (- (until i) (now j)) (ite (on round-down) 0.0 0.5))) (ttl i)))
      (= (remaining j) (remaining i)))

    ; Package holder. The response can arrive at any later time, or never.
    (= (sent-at j) (ite (or (does i send) (and replies (not (on count-from-send)))) (time i) (sent-at i)))
    (= (stopped j) (or (stopped i) (and (does i release) (on stop-before-release))))))))

(define-fun elapsed ((i Int)) Real (- (time i) (sent-at i)))
(define-fun relies ((i Int)) Bool (and (= (attempt i) replied) (not (stopped i))))
(define-fun superseded ((i Int)) Bool (and (relies i) (= (grant i) replaced)))

(define-fun invariant ((i Int)) Bool (and
  (<= (now i) (clock i))
  (=> (= (grant i) current) (<= (- (until i) (now i)) (longest i)))
  (>= (longest i) 0.0)
  (=> (distinct (attempt i) unsent) (>= (elapsed i) 0.0))
  ; A stamp that can still be applied is no older than the attempt.
  (=> (= (attempt i) stamped) (and (<= (stamp-term i) (term i))
    (=> (= (stamp-term i) (term i)) (<= 0.0 (- (clock i) (stamp-reading i)) (elapsed i)))))
  ; What is left of the response is also left on the leader's clock.
  (=> (relies i) (and (distinct (grant i) pending) (<= (remaining i) (longest i))
    (<= (- (remaining i) (elapsed i))
        (ite (= (grant i) replaced) 0.0 (greater 0.0 (- (until i) (clock i)))))))))

; holder/internal/core/timing.go: the longest that a holder acts after the send, on its own clock, for a response
; with remaining r, a TTL of t and a margin of f * t. share is 1 for the deadline.
(define-fun countable ((r Real) (t Real) (f Real)) Real (- r (* f (greater 0.0 (- r t)))))
(define-fun acts-for ((r Real) (t Real) (f Real) (share Real)) Real (- (countable r t f) (* share f t)))
; The assumption: the least that the holder's clock advances in reference time e.
(define-fun slowest ((e Real) (f Real) (share Real)) Real (* e (- 1.0 (* share f))))

; The proof, without bounds.
(push) (assert (= disabled none))
(echo "unsat: the invariant holds initially")
(push) (assert (and (initial 0) (not (invariant 0)))) (check-sat) (pop)
(echo "unsat: every step preserves it")
(push) (assert (and (invariant 0) (step 0 1) (not (invariant 1)))) (check-sat) (pop)
(echo "unsat: so remaining has elapsed at the next grant")
(push) (assert (and (invariant 0) (superseded 0) (< (elapsed 0) (remaining 0)))) (check-sat) (pop)
(pop)
(push) (declare-const r Real) (declare-const e Real) (declare-const t Real) (declare-const f Real) (declare-const share Real)
(assert (and (<= 0.0 r e) (< 0.0 t) (< 0.0 f 1.0) (or (= share 1.0) (= share hard-share))))
(echo "unsat: so the deadline and the hard deadline have passed, for every TTL and margin")
(assert (< (slowest e f share) (acts-for r t f share))) (check-sat-using qfnra-nlsat) (pop)

; Traces of 7 steps from the initial state, for a holder with a TTL of 10 s and the default margin.
; To see one, add (get-value ((action 0) (action 1) ...)) after its check-sat.
(assert (and (initial 0) (step 0 1) (step 1 2) (step 2 3) (step 3 4) (step 4 5) (step 5 6) (step 6 7)))
(define-fun reaches ((a Action)) Bool (and (= disabled none) (does 3 a)
  (= (attempt 7) replied) (= (remaining 7) 10000.0) (= (grant 4) (ite (= a restore) restored current)) (= (grant 7) replaced)))
(define-fun overlaps-without ((rule Rule)) Bool (and (= disabled rule) (superseded 7)
  (< (slowest (elapsed 7) default-margin (ite (= rule drift-bound) 1.01 1.0))
     (ite (= rule margin) (lesser (remaining 7) 10000.0)
     (ite (= rule scale-margin) (- (remaining 7) (* default-margin 10000.0))
       (acts-for (remaining 7) 10000.0 default-margin 1.0))))))
(echo "sat: a handoff after wait") (push) (assert (reaches wait)) (check-sat) (pop)
(echo "sat: a handoff after open") (push) (assert (reaches open)) (check-sat) (pop)
(echo "sat: a handoff after retry") (push) (assert (reaches retry)) (check-sat) (pop)
(echo "sat: a handoff after renew") (push) (assert (reaches renew)) (check-sat) (pop)
(echo "sat: a handoff after release") (push) (assert (reaches release)) (check-sat) (pop)
(echo "sat: a handoff after restore") (push) (assert (reaches restore)) (check-sat) (pop)
(echo "sat: two holders without count-from-send") (push) (assert (overlaps-without count-from-send)) (check-sat) (pop)
(echo "sat: two holders without stamp-after-arrival") (push) (assert (overlaps-without stamp-after-arrival)) (check-sat) (pop)
(echo "sat: two holders without term-check") (push) (assert (overlaps-without term-check)) (check-sat) (pop)
(echo "sat: two holders without late-anchor") (push) (assert (overlaps-without late-anchor)) (check-sat) (pop)
(echo "sat: two holders without retry-remaining") (push) (assert (overlaps-without retry-remaining)) (check-sat) (pop)
(echo "sat: two holders without round-down") (push) (assert (overlaps-without round-down)) (check-sat) (pop)
(echo "sat: two holders without never-shorten") (push) (assert (overlaps-without never-shorten)) (check-sat) (pop)
(echo "sat: two holders without await-expiry") (push) (assert (overlaps-without await-expiry)) (check-sat) (pop)
(echo "sat: two holders without stop-before-release") (push) (assert (overlaps-without stop-before-release)) (check-sat) (pop)
(echo "sat: two holders without hold-off") (push) (assert (overlaps-without hold-off)) (check-sat) (pop)
(echo "sat: two holders without margin") (push) (assert (overlaps-without margin)) (check-sat) (pop)
(echo "sat: two holders without scale-margin") (push) (assert (overlaps-without scale-margin)) (check-sat) (pop)
(echo "sat: two holders without drift-bound") (push) (assert (overlaps-without drift-bound)) (check-sat) (pop)
(echo "unsat: never two holders with every rule") (assert (and (invariant 7) (overlaps-without none))) (check-sat)
