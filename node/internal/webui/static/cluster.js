// The cluster view: tiles that summarize the cluster, a table of its members, and dialogs that
// change the membership. Everything but the settings comes from the /v1/status response that app.js
// polls.
//
// A "learner" is a member that does not vote, and a "pending" node is waiting to be added. A
// "digest" is a checksum of a node's state, which must be the same on all nodes. The API sends
// 64-bit integers as strings, hence BigInt.
import { get, post } from './api.js';
import { confirmAction } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, counted, duration } from './format.js';
import { healthText, isUp, leaderlessText, quorumOf, votersOf } from './health.js';
import { Polled } from './polled.js';
import { restorePosition } from './position.js';

/** Returns a sentence if member, as the leader, would hand over to a voter with a higher priority. */
function undoneText(member, { members }) {
  const voters = members.filter((m) => m.role !== 'learner');
  const preferred = voters.reduce((a, b) => (b.priority > a.priority ? b : a), member);
  if (preferred === member) return '';
  return ` The transfer will be undone, because ${preferred.id} has a higher priority.`;
}

/** The available actions for a member, each {label, detail, confirm, action, isDangerous}. */
function changesOf(member, status) {
  const { id, role } = member;
  const voters = status.members.filter((m) => m.role !== 'learner').length;
  const changes = [];
  if (role === 'follower') {
    changes.push({
      action: 'transfer',
      label: 'Transfer leadership',
      detail: `${status.leader || 'The leader'} steps down. Requests are delayed by tens of milliseconds, and no lease is lost.${undoneText(member, status)}`,
      confirm: `Make ${id} the leader`,
    });
  }
  if (role === 'learner') {
    changes.push({
      action: 'promote',
      label: 'Promote to voter',
      detail: 'The node will count toward the quorum. It must have caught up first.',
      confirm: `Promote ${id}`,
    });
  }
  if (role !== 'learner' && voters > 1) {
    changes.push({
      action: 'demote',
      label: 'Demote to learner',
      detail: `A learner replicates data and serves clients, but does not vote. ${count(voters - 1)} of ${count(voters)} voters will remain.`,
      confirm: `Demote ${id}`,
      isDangerous: true,
    });
  }
  if (status.members.length > 1) {
    changes.push({
      action: 'remove',
      label: 'Remove from the cluster',
      detail:
        'The node exits, and its data directory cannot be reused. To add it again, start it with an empty directory.',
      confirm: `Remove ${id}`,
      isDangerous: true,
    });
  }
  return changes;
}

/** Returns the tiles at the top of the view, each {name, value, detail, isBad}. */
function tilesOf(status) {
  return [
    leaderTile(status),
    toleranceTile(status),
    digestTile(status),
    keysTile(status),
    ttlTile(status),
    clockTile(status),
  ];
}

function leaderTile({ leader, term }) {
  return { name: 'Leader', value: leader || 'none', detail: `term ${term}`, isBad: leader === '' };
}

/** Shows how many more voters can fail before the quorum is lost. */
function toleranceTile(status) {
  const name = 'Fault tolerance';
  const voters = votersOf(status);
  if (status.leader === '') {
    const detail = `${voters.filter(isUp).length} of ${voters.length} voters up`;
    return { name, value: leaderlessText(status), detail, isBad: true };
  }
  const healthy = voters.filter((m) => m.healthy).length;
  const spare = healthy - quorumOf(status);
  return {
    name,
    value:
      spare < 0 && leaderlessText(status) === 'no quorum'
        ? 'no quorum'
        : counted(Math.max(spare, 0), 'node'),
    detail: `${healthy} of ${voters.length} voters healthy`,
    isBad: spare < 1 && voters.length > 1,
  };
}

function digestTile(status) {
  const name = 'State digests';
  const digests = Object.values(status.digests);
  if (digests.length < 2) {
    return { name, value: 'not compared', detail: 'needs two healthy nodes', isBad: false };
  }
  const agree = new Set(digests).size === 1;
  const detail = `${digests.length} of ${status.members.length} compared at index ${count(BigInt(status.digest_index))}`;
  return { name, value: agree ? 'match' : 'DIVERGED', detail, isBad: !agree };
}

function keysTile({ keys, max_keys: maxKeys }) {
  return {
    name: 'Keys',
    value: count(keys),
    detail: maxKeys > 0 ? `of ${count(maxKeys)}` : '',
    isBad: maxKeys > 0 && keys > maxKeys * 0.9,
  };
}

function ttlTile({ safe_ttl_ms: safeTtlMs, slow }) {
  const isSlow = slow.length > 0;
  return {
    name: 'Shortest renewable TTL',
    value: safeTtlMs > 0 ? `${safeTtlMs / 1000} s` : 'unknown',
    detail: isSlow ? `slow ${slow.join('; ')}` : 'a failover needs more; 10 s is a good value',
    isBad: isSlow,
  };
}

function clockTile({ now_ms: nowMs }) {
  const time = new Date(nowMs).toISOString().slice(11, 19); // HH:MM:SS
  return { name: 'Cluster clock', value: time, detail: 'runs only with a leader', isBad: false };
}

function renderTile({ name, value, detail, isBad }) {
  return h(
    'div',
    { class: isBad ? 'bad' : '' },
    h('dt', {}, name),
    h('dd', {}, value),
    h('dd', { class: 'note' }, detail),
  );
}

/** Returns the columns of the members table, each {title, text(member)}. */
function columnsOf(status, priorities) {
  const { members, digests } = status;
  let newest = 0n;
  for (const member of members) {
    const applied = BigInt(member.applied_index);
    if (applied > newest) newest = applied;
  }

  const columns = [
    { title: 'Node', text: (m) => m.id },
    { title: 'Role', text: (m) => m.role },
    { title: 'Health', text: (m) => healthText(m, status) },
    { title: 'Applied index', text: (m) => appliedText(m, newest) },
    {
      title: 'Digest',
      text: (m) => (Object.hasOwn(digests, m.id) ? digests[m.id].slice(0, 8) : ''),
    },
    { title: 'API address', text: (m) => m.api_addr },
    { title: 'Peer address', text: (m) => m.peer_addr },
    { title: 'Version', text: (m) => m.version },
  ];
  // Omit the column only if all priorities are known to be 0.
  if (members.some((m) => priorities.get(m.id) !== 0)) {
    columns.push({ title: 'Priority', text: (m) => priorityText(m, priorities.get(m.id)) });
  }
  if (members.some((m) => m.policy !== '')) {
    columns.push({ title: 'Policy', text: (m) => m.policy });
  }
  return columns;
}

function priorityText(member, lastKnown) {
  if (isUp(member)) return String(member.priority);
  return lastKnown === undefined ? 'unknown' : `${lastKnown} (last known)`;
}

/**
 * Shows how much of the log a member has applied. A lag of up to 100 entries is not worth showing.
 */
function appliedText(member, newest) {
  if (!isUp(member)) return '';
  const applied = BigInt(member.applied_index);
  const behind = newest - applied;
  return behind > 100n ? `${count(applied)}, ${count(behind)} behind` : count(applied);
}

/** Describes a member in a sentence. member is undefined if it has just left the cluster. */
function describe(id, member, status) {
  if (member === undefined) return `${id} has left the cluster.`;
  if (!member.healthy) return `${id} is not ready (${healthText(member, status)}).`;
  const article = member.role === 'leader' ? 'the' : 'a';
  return `${id} is ${article} ${member.role} and is healthy.`;
}

/**
 * The view. app.js calls update() for a new status, and tick() several times a second. Every view
 * needs focus() and close(), which have nothing to do here.
 */
export class ClusterView {
  element = h('section', { class: 'view cluster', 'aria-label': 'Cluster' });
  #poller;
  #status = () => this.#poller.latest;
  #refresh = () => this.#poller.read();
  #settings = new Polled(
    () => get('v1/settings'),
    () => this.#showSettings(),
  );
  #ageNote = h('span', { class: 'note' });
  #tiles = h('dl', { class: 'tiles' });
  #id = h('dd', {});
  #members = h('div', { class: 'scroll' });
  #pending = h('div', {});
  #settingsNote = h('span', { class: 'note' });
  #settingsList = h('div', {});

  /** status is the StatusPoller. */
  constructor(status) {
    this.#poller = status;
    this.element.append(
      this.#tiles,
      h('dl', { class: 'facts' }, h('dt', {}, 'Cluster ID'), this.#id),
      h('h2', {}, 'Nodes ', this.#ageNote),
      this.#members,
      this.#pending,
      h('h2', {}, 'Settings ', this.#settingsNote),
      this.#settingsList,
    );
  }

  focus() {}

  close() {}

  tick() {
    const { latest, clock, error } = this.#poller;
    const missing = error === null ? 'Loading…' : `Unavailable: ${error.message}`;
    setText(this.#ageNote, latest === null ? missing : `as of ${duration(clock.age)} ago`);
    this.element.classList.toggle('old', clock.isStale);
    this.#settings.poll();
    this.#showSettings();
    restorePosition(this.element);
  }

  update() {
    const status = this.#status();
    if (status === null) return;
    this.#showTiles(status);
    setText(this.#id, status.cluster_id || 'not initialized');
    this.#showMembers(status);
    this.#showPending(status);
    restorePosition(this.element);
  }

  #showSettings() {
    const { value: response, caveat } = this.#settings;
    setText(this.#settingsNote, caveat);
    replaceIfChanged(this.#settingsList, JSON.stringify(response), () => {
      const items = Object.entries(response?.settings ?? {}).map(([name, value]) => [
        h('dt', {}, name),
        h('dd', {}, count(BigInt(value))),
      ]);
      return [h('dl', { class: 'facts' }, items)];
    });
  }

  #showTiles(status) {
    const tiles = tilesOf(status);
    replaceIfChanged(this.#tiles, JSON.stringify(tiles), () => tiles.map(renderTile));
  }

  #showMembers(status) {
    const columns = columnsOf(status, this.#poller.priorities);
    const titles = columns.map((column) => column.title);
    const ids = status.members.map((member) => member.id);
    const signature = JSON.stringify([titles, ids]);
    replaceIfChanged(this.#members, signature, () => [this.#emptyTable(titles, ids)]);

    // Update cells in place: replacing a button would drop its focus, or a click in progress.
    this.#members.querySelectorAll('tbody tr').forEach((row, at) => {
      const member = status.members[at];
      row.className = member.healthy ? member.role : 'down';
      columns.forEach((column, i) => setText(row.cells[i], column.text(member)));
    });
  }

  /** Returns the members table with its headings and buttons, but with empty cells. */
  #emptyTable(titles, ids) {
    const headings = titles.map((title) => h('th', { scope: 'col' }, title));
    const head = h('thead', {}, h('tr', {}, headings, h('td', {})));
    const rows = ids.map((id) => {
      // The first column, the node's ID, is the row's heading, and not an ordinary cell.
      const cells = titles.slice(1).map((title) => h('td', { 'data-title': title }));
      const button = h(
        'button',
        { type: 'button', 'aria-label': `Change ${id}`, click: () => this.#openChangeDialog(id) },
        'Change…',
      );
      return h('tr', {}, h('th', { scope: 'row' }), cells, h('td', {}, button));
    });
    return h('table', { class: 'members' }, head, h('tbody', {}, rows));
  }

  #showPending({ pending }) {
    const render = (node) =>
      h(
        'p',
        { class: 'pending' },
        h('strong', {}, node.id),
        ` at ${node.peer_addr} is waiting to join. `,
        h('button', { type: 'button', click: () => this.#openAddDialog(node) }, 'Add…'),
      );
    const nodes = pending.toSorted((a, b) => a.id.localeCompare(b.id));
    replaceIfChanged(this.#pending, JSON.stringify(nodes), () => nodes.map(render));
  }

  /** Returns a function that sends a membership change. */
  #changeSender(action, id) {
    return () => post('v1/members', { action, id });
  }

  #openChangeDialog(id) {
    const status = this.#status();
    const member = status.members.find((m) => m.id === id);
    const changes = member === undefined ? [] : changesOf(member, status);
    if (changes.length === 0) {
      changes.push({
        label: 'No actions available',
        detail: 'It is the only node.',
        confirm: 'OK',
        act: async () => {},
      });
    }
    // The dialog calls act() for the chosen change. The placeholder above keeps its own act.
    const choices = changes.map((change) => ({
      act: this.#changeSender(change.action, id),
      ...change,
    }));
    confirmAction(`Change ${id}`, describe(id, member, status), choices, this.#refresh);
  }

  /** Offers to add a pending node or, if a member has the same ID, to replace that member. */
  #openAddDialog({ id, peer_addr: address }) {
    const isMember = this.#status().members.some((m) => m.id === id);
    const replace = {
      label: `Replace the lost ${id}`,
      detail: `Use this if the member with this ID has lost its data directory. The old member is removed permanently, and must be unreachable.`,
      confirm: `Replace ${id}`,
      act: this.#changeSender('replace', id),
      isDangerous: true,
    };
    const add = {
      label: 'Add as a learner',
      detail: 'When it has caught up, choose "Promote to voter".',
      confirm: `Add ${id}`,
      act: this.#changeSender('add', id),
    };
    confirmAction(
      `Add ${id} to the cluster?`,
      `The node at ${address} will replicate all data, but will not vote until you promote it.`,
      [isMember ? replace : add],
      this.#refresh,
    );
  }
}
