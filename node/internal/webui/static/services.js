// The replicas of each service, as their leases show them.
//
// The cluster has no notion of a service. Each replica holds a membership lease named
// replicas/SERVICE/NAME, whose "report" attribute describes it (see holder/internal/group).
// The other leases with the same owner are that replica's tenants.

const MEMBER_PREFIX = 'replicas/';

/** A replica updates its report by releasing its lease, and acquiring it again within this time. */
const REPUBLISH_MS = 2000;

/** Returns the prefix of the membership leases for a key prefix: "orders/a" gives "replicas/orders/". */
export function memberPrefix(keyPrefix) {
  const slash = keyPrefix.indexOf('/');
  const service = slash < 0 ? keyPrefix : keyPrefix.slice(0, slash + 1);
  return MEMBER_PREFIX + service;
}

/**
 * Returns {id, service, owner, address, tenants, state, priority, hasOneKey} for each replica, ordered by
 * service and owner. tenants are keys. hasOneKey means that it can be a leader, as with --key main.
 *
 * members and leases are rows of Leases: those under memberPrefix, and those to count.
 */
export function replicasOf(members, leases) {
  const tenants = tenantsByOwner(leases);
  const replicas = [];
  for (const member of members) {
    const report = reportOf(member);
    if (report === null || report.guest === true) continue; // a guest is a command
    replicas.push({
      id: member.key,
      service: member.key.slice(MEMBER_PREFIX.length, member.key.lastIndexOf('/')),
      owner: member.owner,
      address: typeof report.address === 'string' ? report.address : '',
      tenants: tenants.get(member.owner) ?? [],
      state: stateOf(member, report),
      priority: priorityOf(report),
      hasOneKey: Boolean(report.only_key),
    });
  }
  return replicas.sort(
    (a, b) => a.service.localeCompare(b.service) || a.owner.localeCompare(b.owner),
  );
}

function tenantsByOwner(leases) {
  const tenants = new Map();
  for (const { key, owner, endedAt } of leases) {
    if (endedAt !== undefined || key.startsWith(MEMBER_PREFIX)) continue;
    if (!tenants.has(owner)) tenants.set(owner, []);
    tenants.get(owner).push(key);
  }
  return tenants;
}

/** Returns the parsed report, or null: not every lease under replicas/ is a membership. */
function reportOf(member) {
  try {
    return JSON.parse(member.attributes.report);
  } catch {
    return null;
  }
}

/** Describes a replica's priority, or returns '' if it has none. */
function priorityOf({ priority, failing }) {
  if (!Number.isInteger(priority) || priority === 0) return '';
  return failing ? `priority ${priority} suspended` : `priority ${priority}`;
}

/** Returns what /readyz of a proxy says. Other programs have no status, or one of their own. */
function healthOf(report) {
  try {
    return String(JSON.parse(report.status).health ?? 'healthy');
  } catch {
    return 'healthy';
  }
}

/** Describes a replica. member.endedAt is when its lease ended, or undefined while it is held. */
function stateOf(member, report) {
  const hasLeft = member.endedAt !== undefined && performance.now() - member.endedAt > REPUBLISH_MS;
  if (hasLeft) return 'gone';
  const health = healthOf(report);
  if (health !== 'healthy') return health;
  if (report.suspect) return 'failing to start tenants';
  if (!report.accepting) return 'taking no tenants';
  return 'serving';
}
