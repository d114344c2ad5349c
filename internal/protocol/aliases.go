package protocol

import "github.com/leasenode/leasenode/lease"

type (
	Mutation          = lease.Mutation
	PrefixQuota       = lease.PrefixQuota
	Poll              = lease.Poll
	WatchTooSlowError = lease.WatchTooSlowError
	Outcome           = lease.Outcome
)

const (
	MaxPoll           = lease.MaxPoll
	PollsPerTTL       = lease.PollsPerTTL
	MaxWaiters        = lease.MaxWaiters
	MaxWaitersPerKey  = lease.MaxWaitersPerKey
	MaxDetachedKeys   = lease.MaxDetachedKeys
	MaxDetachedBytes  = lease.MaxDetachedBytes
	MaxClusterIDBytes = lease.MaxClusterIDBytes
	MemberIDLimit     = lease.MemberIDLimit
	OpOpenSession     = lease.OpOpenSession
	OpRenewSession    = lease.OpRenewSession
	OpDetach          = lease.OpDetach
	RetireIdle        = lease.RetireIdle
)

var (
	KeepUnknown       = lease.KeepUnknown
	WaitObserver      = lease.WaitObserver
	Lagging           = lease.Lagging
	TTLFromMillis     = lease.TTLFromMillis
	RetryAfter        = lease.RetryAfter
	MaxPollFor        = lease.MaxPollFor
	PageSize          = lease.PageSize
	EventKindOf       = lease.EventKindOf
	ParseEventKind    = lease.ParseEventKind
	InstantFromMillis = lease.InstantFromMillis
	ValidateKey       = lease.ValidateKey
	ValidatePrefix    = lease.ValidatePrefix
	ValidateEpoch     = lease.ValidateEpoch
	ValidateClusterID = lease.ValidateClusterID
	ValidateMemberID  = lease.ValidateMemberID
)

var ValidateAcquire = lease.AcquireRequest.Validate
var ValidateRelease = lease.ReleaseRequest.Validate
var ValidateReleaseInBatch = lease.ReleaseRequest.ValidateInBatch
var ValidateRenewSession = lease.RenewSessionRequest.Validate
var ValidateHistory = lease.HistoryRequest.Validate
var ValidateWatch = lease.WatchRequest.Validate
var ValidateWaiters = lease.WaitersRequest.Validate
var ValidateInit = lease.InitRequest.Validate
var ValidateMemberChange = lease.MemberChange.Validate
var HistoryMatches = lease.HistoryRequest.Matches
var RetireMutations = lease.RetireRequest.Mutations

func MutationOf[R interface{ Mutation() Mutation }](r R) Mutation { return r.Mutation() }
