package lease

import (
	"errors"
	"time"
)

// Quota is the name of a quota in the access policy.
type Quota string

// Quota names.
const (
	QuotaRate           Quota = "requests_per_second"
	QuotaWaiters        Quota = "waiters"
	QuotaWatches        Quota = "watches"
	QuotaSessions       Quota = "sessions"
	QuotaKeys           Quota = "keys"
	QuotaAttributeBytes Quota = "attribute_bytes"
)

// PrefixQuota limits what is stored under a key prefix. A limit of 0 is no limit.
type PrefixQuota struct {
	Prefix string
	// Keys limits the keys that have a record, whether they are held or not.
	Keys uint64
	// AttributeBytes limits the names and values of the attributes of each key.
	AttributeBytes uint64
}

// RetryAfter returns the RetryAfter of the [*ExhaustedError] in err's chain, or 0 if there is none.
// It also finds that of a rejected retry whose outcome stays unknown (see [KeepUnknown]).
func RetryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*rejectedRetryError](err); ok {
		err = e.rejection
	}
	if e, ok := errors.AsType[*ExhaustedError](err); ok {
		return e.RetryAfter
	}
	return 0
}
