package lease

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
