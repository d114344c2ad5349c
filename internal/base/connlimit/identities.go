package connlimit

// identityAt is an identity at one IP address, or at all if host is empty.
type identityAt struct{ identity, host string }

func (i identityAt) anyHost() identityAt { return identityAt{identity: i.identity} }

// identityCounts counts the open connections of each authenticated client, both for each address and in total.
type identityCounts map[identityAt]int

func (n identityCounts) count(client identityAt) (atHost, total int) {
	return n[client], n[client.anyHost()]
}

func (n identityCounts) add(client identityAt) {
	n[client]++
	n[client.anyHost()]++
}

func (n identityCounts) remove(client identityAt) {
	for _, key := range []identityAt{client, client.anyHost()} {
		n[key]--
		if n[key] == 0 {
			delete(n, key)
		}
	}
}
