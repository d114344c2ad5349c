package main

// route is the HTTP binding of an RPC. A GET request has its fields in the query, and a POST
// request in the body.
type route struct {
	get, post string
	// required lists the fields that the request must have.
	required []string
}

// routes returns the HTTP API, by RPC name. Other RPCs are available only over gRPC.
func routes() map[string]route {
	return map[string]route{
		"Acquire":        {post: "/v1/acquire", required: []string{"key", "owner", "ttl_ms"}},
		"Renew":          {post: "/v1/renew", required: []string{"key", "owner", "epoch", "ttl_ms"}},
		"BatchRenew":     {post: "/v1/renew-batch", required: []string{"renewals"}},
		"OpenSession":    {post: "/v1/open-session", required: []string{"owner", "ttl_ms"}},
		"RenewSession":   {post: "/v1/renew-session", required: []string{"session", "owner"}},
		"Release":        {post: "/v1/release", required: []string{"key", "owner", "epoch"}},
		"BatchRelease":   {post: "/v1/release-batch", required: []string{"releases"}},
		"Forget":         {post: "/v1/forget", required: []string{"key", "owner", "epoch"}},
		"Evict":          {post: "/v1/evict", required: []string{"key", "epoch"}},
		"Retire":         {post: "/v1/retire", required: []string{"keys"}},
		"Get":            {get: "/v1/lease", required: []string{"key"}},
		"List":           {get: "/v1/leases"},
		"History":        {get: "/v1/history"},
		"Waiters":        {get: "/v1/waiters", required: []string{"key"}},
		"Sessions":       {get: "/v1/sessions"},
		"Watch":          {get: "/v1/watch"},
		"Status":         {get: "/v1/status"},
		"GetSettings":    {get: "/v1/settings"},
		"ChangeSettings": {post: "/v1/settings", required: []string{"settings"}},
		"Init":           {post: "/v1/init"},
		"ChangeMember":   {post: "/v1/members", required: []string{"action", "id"}},
	}
}
