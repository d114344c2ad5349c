import { byId, h, replaceIfChanged } from './dom.js';
import { healthText } from './health.js';

/** How long a notification is shown. */
const NEWS_MS = 10_000;

/** Describes a member whose health has just changed. */
function healthNews(member, status) {
  if (member.healthy) return `${member.id} is healthy again.`;
  return `${member.id} is not ready (${healthText(member, status)}).`;
}

/** The notifications, which disappear after a while. */
export class News {
  #news = []; // the notifications, each {text, until}

  /** Adds notifications for leader and membership changes. */
  announceChanges(before, status) {
    const { leader, term, members } = status;
    const notify = (text) => this.#news.push({ text, until: performance.now() + NEWS_MS });
    if (leader !== '' && leader !== before.leader) {
      notify(`${leader} is now the leader (term ${term}).`);
    }
    for (const member of members) {
      const { id, healthy } = member;
      const old = before.members.find((m) => m.id === id);
      if (old === undefined) {
        notify(`${id} joined the cluster.`);
      } else if (old.healthy !== healthy) {
        notify(healthNews(member, status));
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
