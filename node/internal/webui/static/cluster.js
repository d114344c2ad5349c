// The cluster view: leader, health, state digests and membership changes.
import { get, post } from './api.js';
import { confirmAction } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, duration } from './format.js';

/** The available actions for a member, each {label, detail, confirm, action, isDangerous}. */
function changesOf(member, status) {
  const { id, role } = member;
  const voters = status.members.filter((m) => m.role !== 'learner').length;
  const changes = [];
  if (role === 'follower') changes.push({ action: 'transfer', label: 'Transfer leadership', detail: `${status.leader || 'The leader'} steps down. Requests are delayed by tens of milliseconds, and no lease is lost.`, confirm: `Make ${id} the leader` });
  if (role === 'learner') changes.push({ action: 'promote', label: 'Promote to voter', detail: 'The node will count toward the quorum. It must have caught up first.', confirm: `Promote ${id}` });
  if (role !== 'learner' && voters > 1) changes.push({ action: 'demote', label: 'Demote to learner', detail: `A learner replicates data and serves clients, but does not vote. ${count(voters - 1)} of ${count(voters)} voters will remain.`, confirm: `Demote ${id}`, isDangerous: true });
  if (status.members.length > 1) changes.push({ action: 'remove', label: 'Remove from the cluster', detail: 'The node exits, and its data directory cannot be reused. To add it again, start it with an empty directory.', confirm: `Remove ${id}`, isDangerous: true });
  return changes;
}

export class ClusterView {
  element = h('section', { class: 'view cluster', 'aria-label': 'Cluster' });
  #status;
  #refresh;
  #settings = null;
  #age;
  #read = h('span', { class: 'note' });
  #facts = h('dl', { class: 'tiles' });
  #id = h('dd', {});
  #members = h('div', { class: 'scroll' });
  #pending = h('div', {});
  #settingsList = h('div', {});

  /** status() returns the latest /v1/status response or null, and age() its age. refresh() reloads it. */
  constructor({ status, age, refresh }) {
    this.#status = status;
    this.#age = age;
    this.#refresh = refresh;
    this.element.append(this.#facts, h('dl', { class: 'facts' }, h('dt', {}, 'Cluster ID'), this.#id), h('h2', {}, 'Nodes ', this.#read), this.#members, this.#pending, h('h2', {}, 'Settings'), this.#settingsList);
    get('v1/settings').then(({ settings }) => { this.#settings = settings; this.update(); }, () => {}); // the settings are optional
  }

  focus() {}

  close() {}

  tick() { setText(this.#read, this.#status() === null ? '' : `as of ${duration(this.#age())} ago`); }

  update() {
    const status = this.#status();
    if (status === null) return;
    this.#showFacts(status);
    setText(this.#id, status.cluster_id || 'not initialized');
    this.#showMembers(status);
    this.#showPending(status);
    replaceIfChanged(this.#settingsList, JSON.stringify(this.#settings), () => [h('dl', { class: 'facts' },
      Object.entries(this.#settings ?? {}).map(([name, value]) => [h('dt', {}, name), h('dd', {}, count(BigInt(value)))]))]);
  }

  #showFacts(status) {
    const digests = Object.entries(status.digests);
    const agree = new Set(digests.map(([, digest]) => digest)).size <= 1;
    const voters = status.members.filter((m) => m.role !== 'learner');
    const spare = voters.filter((m) => m.healthy).length - Math.floor(voters.length / 2) - 1;
    const facts = [
      ['Leader', status.leader || 'none', `term ${status.term}`, status.leader === ''],
      ['Fault tolerance', spare < 0 ? 'no quorum' : `${spare} ${spare === 1 ? 'node' : 'nodes'}`, `${voters.filter((m) => m.healthy).length} of ${voters.length} voters healthy`, spare < 1 && voters.length > 1],
      ['State digests', agree ? 'match' : 'DIVERGED', digests.length > 0 ? `${digests.length} compared at index ${count(BigInt(status.digest_index))}` : 'not compared yet', !agree],
      ['Keys', count(status.keys), status.max_keys > 0 ? `of ${count(status.max_keys)}` : '', status.max_keys > 0 && status.keys > status.max_keys * 0.9],
      ['Shortest renewable TTL', status.safe_ttl_ms > 0 ? `${status.safe_ttl_ms / 1000} s` : 'unknown', status.slow.length > 0 ? `slow ${status.slow.join('; ')}` : 'a failover needs more; 10 s is a good value', status.slow.length > 0],
      ['Cluster clock', new Date(status.now_ms).toISOString().slice(11, 19), 'runs only with a leader', false],
    ];
    replaceIfChanged(this.#facts, JSON.stringify(facts), () => facts.map(([name, value, detail, isBad]) => h('div', { class: isBad ? 'bad' : '' }, h('dt', {}, name), h('dd', {}, value), h('dd', { class: 'note' }, detail))));
  }

  #showMembers(status) {
    const newest = status.members.reduce((max, m) => (BigInt(m.applied_index) > max ? BigInt(m.applied_index) : max), 0n);
    const hasPolicy = status.members.some((m) => m.policy !== '');
    const rows = status.members.map((m) => {
      const behind = newest - BigInt(m.applied_index);
      return { m, cells: [m.id, m.role, m.healthy ? 'healthy' : m.problem || 'unreachable or lagging', m.healthy ? `${count(BigInt(m.applied_index))}${behind > 100n ? `, ${count(behind)} behind` : ''}` : '', (status.digests[m.id] ?? '').slice(0, 8), m.api_addr, m.peer_addr, m.version, ...(hasPolicy ? [m.policy] : [])] };
    });
    const titles = ['Node', 'Role', 'Health', 'Applied index', 'Digest', 'API address', 'Peer address', 'Version', ...(hasPolicy ? ['Policy'] : [])];
    // Update cells in place: replacing a button would drop its focus, or a click in progress.
    replaceIfChanged(this.#members, JSON.stringify([titles, rows.map(({ m }) => m.id)]), () => [h('table', { class: 'members' },
      h('thead', {}, h('tr', {}, titles.map((title) => h('th', { scope: 'col' }, title)), h('td', {}))),
      h('tbody', {}, rows.map(({ m }) => h('tr', {},
        titles.map((title, i) => (i === 0 ? h('th', { scope: 'row' }) : h('td', { 'data-title': title }))),
        h('td', {}, h('button', { type: 'button', 'aria-label': `Change ${m.id}`, click: () => this.#change(m.id) }, 'Change…'))))))]);
    this.#members.querySelectorAll('tbody tr').forEach((row, at) => {
      const { m, cells } = rows[at];
      row.className = m.healthy ? m.role : 'down';
      cells.forEach((text, i) => setText(row.cells[i], text));
    });
  }

  #showPending(status) {
    replaceIfChanged(this.#pending, JSON.stringify(status.pending), () => status.pending.map((node) => h('p', { class: 'pending' },
      h('strong', {}, node.id), ` at ${node.peer_addr} is waiting to join. `, h('button', { type: 'button', click: () => this.#addPending(node) }, 'Add…'))));
  }

  #act(action, id) { return () => post('v1/members', { action, id }); }

  #change(id) {
    const status = this.#status();
    const member = status.members.find((m) => m.id === id);
    const changes = member === undefined ? [] : changesOf(member, status);
    if (changes.length === 0) changes.push({ label: 'No actions available', detail: 'It is the only node.', confirm: 'OK', act: async () => {} });
    confirmAction(`Change ${id}`, member?.healthy ? `${id} is ${member.role === 'leader' ? 'the' : 'a'} ${member.role} and is healthy.` : member?.problem || `${id} is unreachable or lagging.`, changes.map((change) => ({ act: this.#act(change.action, id), ...change })), this.#refresh);
  }

  #addPending({ id, peer_addr: address }) {
    const isMember = this.#status().members.some((m) => m.id === id);
    confirmAction(`Add ${id} to the cluster?`, `The node at ${address} will replicate all data, but will not vote until you promote it.`, [
      isMember ? { label: `Replace the lost ${id}`, detail: `Use this if the member with this ID has lost its data directory. The old member is removed permanently, and must be unreachable.`, confirm: `Replace ${id}`, act: this.#act('replace', id), isDangerous: true }
        : { label: 'Add as a learner', detail: 'When it has caught up, choose "Promote to voter".', confirm: `Add ${id}`, act: this.#act('add', id) },
    ], this.#refresh);
  }
}
