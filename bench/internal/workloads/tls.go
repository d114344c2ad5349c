package workloads

import "github.com/leasenode/leasenode/bench/internal/report"

var tlsSection = report.Section{
	Title: "Acquire with TLS",
	Text: "Both systems use mutual TLS, with clients and between members. The rows that say \"without TLS\" are the\n" +
		"baseline, measured in the same rounds.",
}

// NewTLSLoad is [NewLoad] for the cost of TLS: etcd and leasenode acquire with it and without it.
func NewTLSLoad(clusters Clusters, progress Progress) *Load {
	l := &Load{clusters: clusters, opened: &closers{}, progress: progress}
	l.warmUpWorkload = l.tlsWorkload(manyCallers)
	l.workloads = []workload{l.tlsWorkload(1), l.tlsWorkload(manyCallers)}
	return l
}

// tlsWorkload acquires on four clusters: etcd and leasenode, each with and without TLS.
func (l *Load) tlsWorkload(callers int) workload {
	w := workload{work: "acquire", clients: callers}
	for _, pair := range []struct{ etcd, leasenode systemName }{{etcd, leasenode}, {etcdTLS, leasenodeTLS}} {
		s := &sessions{clusters: l.clusters, callers: callers, opened: l.opened}
		w.systems = append(w.systems, s.etcdAcquirer(pair.etcd), s.leasenodeAcquirer(pair.leasenode))
	}
	secured := map[report.System]systemName{
		report.Etcd:           etcdTLS,
		report.Leasenode:      leasenodeTLS,
		report.PlainLeasenode: leasenode,
	}
	w.rows = []rowPlan{
		{
			section: tlsSection,
			work:    label("rate", callers) + " without TLS",
			unit:    report.PerSecond,
			value:   rate,
			columns: onlyEtcd,
		},
		{
			section: tlsSection,
			work:    label("rate", callers),
			unit:    report.PerSecond,
			value:   rate,
			columns: secured,
		},
		{section: tlsSection, work: label("p99", callers), unit: report.Milliseconds, value: p99, columns: secured},
	}
	w.resourceRows = costs(tlsSection, callers, secured)
	return w
}
