import { byId, h, replaceIfChanged } from './dom.js';

/** How long a notification is shown. */
const NEWS_MS = 10_000;

/** Describes a member whose health has just changed. */
function healthNews({ id, healthy, problem }) {
  if (healthy) return `${id} is healthy again.`;
  if (problem) return `${id} is not ready (${problem}).`;
  return `${id} is unreachable or lagging.`;
}

/** The notifications, which disappear after a while. */
export class News {
  #news = []; // the notifications, each {text, until}

  /** Adds notifications for leader and membership changes. */
  announceChanges(before, { leader, term, members }) {
    const notify = (text) => this.#news.push({ text, until: performance.now() + NEWS_MS });
    if (leader !== '' && leader !== before.leader) {
      notify(`${leader} is now the leader (term ${term}).`);
    }
    for (const { id, healthy, problem } of members) {
      const old = before.members.find((m) => m.id === id);
      if (old === undefined) {
        notify(`${id} joined the cluster.`);
      } else if (old.healthy !== healthy) {
        notify(healthNews({ id, healthy, problem }));
      }
    }
    for (const { id } of before.members) {
      if (!members.some((m) => m.id === id)) notify(`${id} left the cluster.`);
    }
  }

  show() {
    this.#news = this.#news.filter(({ until }) => until > performance.now());
    const texts = this.#news.map(({ text }) => text);
    replaceIfChanged(byId('news'), JSON.stringify(texts), () =>
      texts.map((text) => h('p', {}, text)),
    );
  }
}
