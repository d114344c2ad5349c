// The services view: one row for each replica. Selecting a row lists the replica's leases.
import { nameCell, textCell } from './cells.js';
import { h, setText } from './dom.js';
import { findField, found, isNameOf, prefixField } from './filters.js';
import { count, counted, isolated, spelled } from './format.js';
import { Leaders } from './leaders.js';
import { MAX_LEASES } from './leaserows.js';
import { Leases } from './leases.js';
import { go, route } from './route.js';
import { memberPrefix, replicasOf } from './services.js';
import { Table } from './table.js';

/**
 * The view. leases() returns the page's live copy of the leases, in which it counts the tenants.
 *
 * Each replica announces itself with a "membership" lease under replicas/SERVICE/. Those keys are
 * outside the prefix that the user has entered, so the view keeps a second copy for them, #members,
 * and calls onChange() when that changes.
 */
export class ServicesView {
  element;
  #leases;
  #onChange;
  #members = null;
  #watchedPrefix = null;
  #leaders = new Leaders(() => this.#onChange());
  #find = findField('Find a service, replica or tenant');
  #prefix = prefixField();
  #count = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #table = new Table({
    label: 'Replicas',
    kind: 'by-replica',
    open: (row) => go({ view: 'leases', by: '', show: '', find: `owner:${row.owner}` }),
    mark: (row) => (row.state === 'serving' ? '' : 'degraded'),
    columns: [
      { name: 'key', title: 'Service', ...nameCell((row) => row.service) },
      { name: 'owner', title: 'Replica', ...nameCell((row) => row.owner) },
      { name: 'number', title: 'Tenants', ...textCell((row) => count(row.tenants.length)) },
      {
        name: 'state',
        title: 'State',
        ...textCell((row) => stateText(row, this.#leaders.roleOf(row))),
      },
      { name: 'address', title: 'Address', ...textCell((row) => spelled(row.address)) },
    ],
  });

  constructor(leases, onChange) {
    this.#leases = leases;
    this.#onChange = onChange;
    const tools = h('div', { class: 'tools' }, this.#find, this.#prefix.element, this.#count);
    const content = h('div', { class: 'holder' }, this.#table.element, this.#empty);
    this.element = h('section', { class: 'view', 'aria-label': 'Services' }, tools, content);
  }

  get watch() {
    return this.#members;
  }

  get permissionAdvice() {
    const { prefix } = route();
    if (prefix === '') {
      return 'Enter the prefix of a service, NAME/. This view reads "NAME/*" and "replicas/NAME/*".';
    }
    return `This view needs permission to read both "${isolated(prefix)}*" and "${isolated(memberPrefix(prefix))}*".`;
  }

  focus() {
    this.#find.focus();
    this.#find.select();
  }

  close() {
    this.#members?.close();
    this.#table.close();
  }

  /** Drawing the roles is what makes them poll. */
  tick() {
    this.#table.draw();
  }

  update() {
    const { find, prefix } = route();
    if (this.#find.value !== find) this.#find.value = find;
    this.#prefix.set(prefix);
    this.#watchMembers(memberPrefix(prefix));

    const leases = this.#leases();
    const isLoaded = this.#members.isListed && leases.isListed;
    const replicas = isLoaded ? replicasOf(this.#members.visible(), leases.visible()) : [];
    this.#leaders.update(replicas);
    const rows = foundReplicas(replicas, find);
    this.#table.show(rows, null);

    const { error } = (leases.isRejected ? leases : this.#members).watchState;
    if (error) {
      setText(this.#count, `Cannot list replicas: ${error.message}`);
    } else if (this.#leaders.problem !== '') {
      setText(this.#count, `Cannot read who leads: ${this.#leaders.problem}`);
    } else {
      setText(this.#count, isLoaded ? summaryOf(rows, leases) : 'Loading…');
    }

    const isFiltered = find !== '' || prefix !== '';
    const noServices =
      'No services. Each "leasenode proxy" appears here once its application is healthy.';
    const noMatches =
      'No matching replicas. A tenant is found by its whole name, while it is held.';
    setText(this.#empty.firstChild, isFiltered ? noMatches : noServices);
    this.#empty.hidden = rows.length > 0 || !isLoaded;
  }

  #watchMembers(prefix) {
    if (prefix === this.#watchedPrefix) return;
    this.#watchedPrefix = prefix;
    this.#members?.close();
    this.#members = new Leases(
      { prefix, withFree: false },
      { onEvents: () => {}, onChange: this.#onChange },
    );
  }
}

/**
 * Filters replicas by a search text. Only the whole name of a tenant matches, with or without its
 * service, because a row does not show which of its tenants has matched.
 */
function foundReplicas(replicas, find) {
  if (find.trim() === '') return replicas;
  const texts = [...new Set([find, find.trim()])];
  const isWanted = (name) => texts.some((text) => isNameOf(text, name));
  const hasTenant = ({ service, tenants }) =>
    tenants.some(
      (key) =>
        isWanted(key) || (key.startsWith(`${service}/`) && isWanted(key.slice(service.length + 1))),
    );
  const textOf = ({ service, owner, address }, form) =>
    [service, owner, address].map(form).join('\n');
  const byText = new Set(found(replicas, find, textOf));
  return replicas.filter((replica) => byText.has(replica) || hasTenant(replica));
}

/** A role replaces "serving", which is not true of a standby. */
function stateText({ state, priority }, role) {
  const health = role !== '' && state === 'serving' ? '' : isolated(state);
  return [role, health, priority].filter(Boolean).join(', ');
}

function summaryOf(replicas, leases) {
  const services = new Set(replicas.map((replica) => replica.service));
  const tenants = replicas.reduce((sum, replica) => sum + replica.tenants.length, 0);
  const totals = [
    counted(services.size, 'service'),
    counted(replicas.length, 'replica'),
    counted(tenants, 'tenant'),
  ].join(', ');
  if (leases.isFull) {
    return `${totals} among the first ${count(MAX_LEASES)} leases: filter by prefix`;
  }
  return totals;
}
