// Questions before something is changed, in words that say what will happen.
import { h } from './dom.js';
import { hasToken, Rejection, setToken } from './api.js';

/** Opens a dialog. It is removed when it is closed; the focus goes back to where it was. */
function open(title, ...content) {
  const heading = h('h2', { id: 'dialog-title' }, title);
  const dialog = h('dialog', { 'aria-labelledby': 'dialog-title', close: () => dialog.remove() }, heading, content);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

const button = (text, click, kind = '') => h('button', { type: 'button', class: kind, click }, text);

/**
 * Asks before a change. choices are {label, detail, confirm, act, isDangerous}: confirm is the text
 * of the button that does it. act returns a promise; why it failed is shown, and one can try again.
 */
export function ask(title, introduction, choices, onDone = () => {}) {
  let chosen = choices[0];
  const problem = h('p', { role: 'alert', class: 'problem' });
  const confirm = button('', run);
  const choose = (choice) => {
    chosen = choice;
    confirm.textContent = choice.confirm;
    confirm.className = choice.isDangerous ? 'danger' : 'primary';
  };
  async function run() {
    confirm.disabled = true;
    problem.textContent = '';
    try {
      const answer = await chosen.act();
      dialog.close();
      onDone(answer);
    } catch (error) {
      problem.textContent = error instanceof Rejection ? error.message
        : 'No node has answered, so it is not known whether this was done. Look before you try again.';
    }
    confirm.disabled = false;
  }
  const options = choices.map((choice, i) => h('label', { class: 'choice' },
    choices.length > 1 ? h('input', { type: 'radio', name: 'choice', checked: i === 0, change: () => choose(choice) }) : null,
    h('span', {}, h('strong', {}, choice.label), h('span', {}, choice.detail))));
  choose(chosen);
  const dialog = open(title, h('p', {}, introduction), h('div', { class: 'choices' }, options), problem,
    h('div', { class: 'buttons' }, button('Cancel', () => dialog.close()), confirm));
}

/** Asks for a token, for clusters that want one, and calls onChange when there is another. */
export function askToken(onChange) {
  const use = (token) => { setToken(token); dialog.close(); onChange(); };
  const input = h('input', { type: 'password', id: 'token', autocomplete: 'off' });
  const dialog = open('Who are you?',
    h('p', {}, 'This cluster wants a client certificate, which your browser shows, or a token. "leasenode cert token NAME" makes one.'),
    h('form', { submit: (event) => { event.preventDefault(); use(input.value.trim()); } },
      h('label', { for: 'token' }, 'Token'), input,
      h('p', { class: 'note' }, 'It is kept in this tab only, until you close it.'),
      h('div', { class: 'buttons' }, hasToken() ? button('Forget it', () => use('')) : null, button('Cancel', () => dialog.close()), h('button', { class: 'primary' }, 'Use it'))));
  input.focus();
}

/** Shows the keys that the page knows. */
export function showHelp(onToken) {
  const keys = [['/', 'find a key, an owner or an attribute'], ['↑ ↓ or k j', 'go through the table'], ['Enter', 'open the story of a key'], ['Esc', 'close it'], ['1 2 3 4', 'leases, activity, cluster, rejections'], ['?', 'this list']];
  const dialog = open('Keys',
    h('dl', { class: 'keys' }, keys.map(([key, what]) => [h('dt', {}, h('kbd', {}, key)), h('dd', {}, what)])),
    h('div', { class: 'buttons' }, button('Token…', () => { dialog.close(); onToken(); }), button('Close', () => dialog.close(), 'primary')));
}
