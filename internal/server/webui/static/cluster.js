// The nodes: who leads, who answers, whether their states agree; and what an operator changes.
import { get, post } from './api.js';
import { ask } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, duration } from './format.js';

/** What can be done with a member. Each has {label, detail, confirm, action, isDangerous}. */
function changesOf(member, status) {
  const { id, role } = member;
  const voters = status.members.filter((m) => m.role !== 'learner').length;
  const changes = [];
  if (role === 'follower') changes.push({ action: 'transfer', label: 'Make it the leader', detail: `${status.leader || 'The leader'} hands over. Clients wait for some hundredths of a second, and no lease is lost.`, confirm: `Make ${id} the leader` });
  if (role === 'learner') changes.push({ action: 'promote', label: 'Make it a voter', detail: 'It counts for majorities then. It is refused until the node has caught up.', confirm: `Make ${id} a voter` });
  if (role !== 'learner' && voters > 1) changes.push({ action: 'demote', label: 'Make it a learner', detail: `It keeps all data and serves clients, and counts for nothing. ${count(voters - 1)} of ${count(voters)} voters are left.`, confirm: `Make ${id} a learner`, isDangerous: true });
  if (status.members.length > 1) changes.push({ action: 'remove', label: 'Remove it from the cluster', detail: 'The node stops, and its data directory cannot be used again. To have it back, start it with an empty one.', confirm: `Remove ${id}`, isDangerous: true });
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
  #members = h('div', { class: 'scroll' });
  #pending = h('div', {});
  #bounds = h('div', {});

  /** status() returns the answer of /v1/status, or null, and age() how old it is; refresh reads it again. */
  constructor({ status, age, refresh }) {
    this.#status = status;
    this.#age = age;
    this.#refresh = refresh;
    this.element.append(this.#facts, h('h2', {}, 'Nodes ', this.#read), this.#members, this.#pending, h('h2', {}, 'Settings'), this.#bounds);
    get('v1/settings').then(({ settings }) => { this.#settings = settings; this.update(); }, () => {}); // the page does without them
  }

  focus() {}

  close() {}

  tick() { setText(this.#read, this.#status() === null ? '' : `as of ${duration(this.#age())} ago`); }

  update() {
    const status = this.#status();
    if (status === null) return;
    this.#showFacts(status);
    this.#showMembers(status);
    this.#showPending(status);
    replaceIfChanged(this.#bounds, JSON.stringify(this.#settings), () => [h('dl', { class: 'facts' },
      Object.entries(this.#settings ?? {}).map(([name, value]) => [h('dt', {}, name), h('dd', {}, count(BigInt(value)))]))]);
  }

  #showFacts(status) {
    const digests = Object.entries(status.digests);
    const agree = new Set(digests.map(([, digest]) => digest)).size <= 1;
    const voters = status.members.filter((m) => m.role !== 'learner');
    const spare = voters.filter((m) => m.healthy).length - Math.floor(voters.length / 2) - 1;
    const facts = [
      ['Leader', status.leader || 'none', `term ${status.term}`, status.leader === ''],
      ['Can lose', spare < 0 ? 'no majority' : `${spare} more ${spare === 1 ? 'node' : 'nodes'}`, `${voters.filter((m) => m.healthy).length} of ${voters.length} voters answer`, spare < 1 && voters.length > 1],
      ['States', agree ? 'agree' : 'DIFFER', digests.length > 0 ? `${digests.length} compared at entry ${count(BigInt(status.digest_index))}` : 'not compared yet', !agree],
      ['Keys', count(status.keys), status.max_keys > 0 ? `of ${count(status.max_keys)}` : '', status.max_keys > 0 && status.keys > status.max_keys * 0.9],
      ['Shortest safe TTL', status.safe_ttl_ms > 0 ? `${status.safe_ttl_ms / 1000} s` : 'unknown', status.slow.length > 0 ? `slow ${status.slow.join('; ')}` : 'no slow disk or link', status.slow.length > 0],
      ['Cluster clock', new Date(status.now_ms).toISOString().slice(11, 19), 'stands still without a leader', false],
    ];
    replaceIfChanged(this.#facts, JSON.stringify(facts), () => facts.map(([name, value, detail, isBad]) => h('div', { class: isBad ? 'bad' : '' }, h('dt', {}, name), h('dd', {}, value), h('dd', { class: 'note' }, detail))));
  }

  #showMembers(status) {
    const newest = status.members.reduce((max, m) => (BigInt(m.applied_index) > max ? BigInt(m.applied_index) : max), 0n);
    const hasPolicy = status.members.some((m) => m.policy !== '');
    const rows = status.members.map((m) => {
      const behind = newest - BigInt(m.applied_index);
      return { m, cells: [m.id, m.role, m.healthy ? 'answers' : m.problem || 'does not answer', m.healthy ? `${count(BigInt(m.applied_index))}${behind > 100n ? `, ${count(behind)} behind` : ''}` : '', (status.digests[m.id] ?? '').slice(0, 8), m.api_addr, m.peer_addr, m.version, ...(hasPolicy ? [m.policy] : [])] };
    });
    const titles = ['Node', 'Role', 'Health', 'Applied entry', 'Digest', 'Clients at', 'Peers at', 'Version', ...(hasPolicy ? ['Policy'] : [])];
    replaceIfChanged(this.#members, JSON.stringify(rows), () => [h('table', { class: 'members' },
      h('thead', {}, h('tr', {}, titles.map((title) => h('th', { scope: 'col' }, title)), h('td', {}))),
      h('tbody', {}, rows.map(({ m, cells }) => h('tr', { class: m.healthy ? m.role : 'down' },
        cells.map((text, i) => (i === 0 ? h('th', { scope: 'row' }, text) : h('td', { 'data-title': titles[i] }, text))),
        h('td', {}, h('button', { type: 'button', 'aria-label': `Change ${m.id}`, click: () => this.#change(m.id) }, 'Change…'))))))]);
  }

  #showPending(status) {
    replaceIfChanged(this.#pending, JSON.stringify(status.pending), () => status.pending.map((node) => h('p', { class: 'pending' },
      h('strong', {}, node.id), ` at ${node.peer_addr} asks to join. `, h('button', { type: 'button', click: () => this.#letIn(node) }, 'Let it in…'))));
  }

  #act(action, id) { return () => post('v1/members', { action, id }); }

  #change(id) {
    const status = this.#status();
    const member = status.members.find((m) => m.id === id);
    const changes = member === undefined ? [] : changesOf(member, status);
    if (changes.length === 0) changes.push({ label: 'Nothing can be changed', detail: 'It is the only node.', confirm: 'Well', act: async () => {} });
    ask(`Change ${id}`, member?.healthy ? `${id} is ${member.role === 'leader' ? 'the' : 'a'} ${member.role}, and answers.` : member?.problem || `${id} does not answer.`, changes.map((change) => ({ act: this.#act(change.action, id), ...change })), this.#refresh);
  }

  #letIn({ id, peer_addr: address }) {
    const isMember = this.#status().members.some((m) => m.id === id);
    ask(`Let ${id} in?`, `The node at ${address} gets all data, and counts for nothing until you make it a voter.`, [
      isMember ? { label: `Replace the lost ${id}`, detail: `A member of this name has lost its data directory. It is removed for good. That is refused while it still answers.`, confirm: `Replace ${id}`, act: this.#act('replace', id), isDangerous: true }
        : { label: 'Add it as a learner', detail: 'When it has caught up, choose "Make it a voter".', confirm: `Add ${id}`, act: this.#act('add', id) },
    ], this.#refresh);
  }
}
