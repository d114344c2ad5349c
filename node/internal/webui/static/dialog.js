// Modal dialogs.
import { h } from './dom.js';
import { isolated } from './format.js';
import { hasToken, Rejection, setToken } from './api.js';

/** Opens a dialog. Closing it removes it and restores the focus. */
function open(title, ...content) {
  const heading = h('h2', { id: 'dialog-title' }, title);
  const dialog = h(
    'dialog',
    { 'aria-labelledby': 'dialog-title', close: () => dialog.remove() },
    heading,
    content,
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll('dialog')) dialog.close();
}

/** Closes the dialogs of confirmAction, which show data. The user may be typing in another. */
export function closeConfirmations() {
  for (const choices of document.querySelectorAll('dialog .choices')) {
    choices.closest('dialog').close();
  }
}

const button = (text, click, kind = '') =>
  h('button', { type: 'button', class: kind, click }, text);

/**
 * Opens a dialog in which the user picks one of the choices, and confirms it.
 *
 * A choice is {label, detail, confirm, act, isDangerous}. confirm is the text of the button, which
 * calls act(). If that succeeds, the dialog closes and calls onDone. Otherwise, it shows the error,
 * and allows a retry.
 */
export function confirmAction(title, introduction, choices, onDone = () => {}) {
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
      const result = await chosen.act();
      dialog.close();
      onDone(result);
    } catch (error) {
      problem.textContent =
        error instanceof Rejection
          ? error.message
          : 'No response, so the outcome is unknown. Check the current state before you retry.';
    }
    confirm.disabled = false;
  }

  const options = choices.map((choice, i) => {
    const text = h('span', {}, h('strong', {}, choice.label), h('span', {}, choice.detail));
    if (choices.length === 1) return h('label', { class: 'choice' }, text);
    const radio = h('input', {
      type: 'radio',
      name: 'choice',
      checked: i === 0,
      change: () => choose(choice),
    });
    return h('label', { class: 'choice' }, radio, text);
  });

  choose(chosen);
  const dialog = open(
    title,
    h('p', {}, introduction),
    h('div', { class: 'choices' }, options),
    problem,
    h(
      'div',
      { class: 'buttons' },
      button('Cancel', () => dialog.close()),
      confirm,
    ),
  );
}

/** Prompts for a token, and sets or clears it. */
export function promptToken() {
  const use = (token) => {
    dialog.close();
    setToken(token);
  };
  const input = h('input', { type: 'password', id: 'token', autocomplete: 'off' });
  const problem = h('p', { role: 'alert', class: 'problem' });
  const submit = (event) => {
    event.preventDefault();
    const token = input.value.trim();
    // fetch() throws for such a header, as it does for a node that is down.
    const [stray] = /[^ -~]/u.exec(token) ?? [];
    if (stray === undefined) return use(token);
    problem.textContent = `The token is invalid, because it contains ${isolated(stray)} (not printable ASCII). Paste only the contents of the token file.`;
    input.select();
  };
  const buttons = h(
    'div',
    { class: 'buttons' },
    hasToken() ? button('Clear token', () => use('')) : null,
    button('Cancel', () => dialog.close()),
    h('button', { class: 'primary' }, 'Use token'),
  );

  const dialog = open(
    'Authenticate',
    h(
      'p',
      {},
      'Use a client certificate installed in your browser, or enter a token. To create a token, run "leasenode cert token NAME".',
    ),
    h(
      'form',
      { submit },
      h('label', { for: 'token' }, 'Token'),
      input,
      h('p', { class: 'note' }, 'The token is stored only in this tab, until you close it.'),
      problem,
      buttons,
    ),
  );
  input.focus();
}

/** Shows the keyboard shortcuts. */
export function showHelp() {
  const keys = [
    ['/', 'find a key, an owner or an attribute'],
    ['↑ ↓ or k j', 'move between rows'],
    ['Enter', 'open key details'],
    ['Esc', 'close key details'],
    ['1 2 3 4 5', 'leases, activity, cluster, sessions, services'],
    ['?', 'show this help'],
  ];
  const dialog = open(
    'Keyboard shortcuts',
    h(
      'dl',
      { class: 'keys' },
      keys.map(([key, what]) => [h('dt', {}, h('kbd', {}, key)), h('dd', {}, what)]),
    ),
    h(
      'div',
      { class: 'buttons' },
      button('Token…', () => {
        dialog.close();
        promptToken();
      }),
      button('Close', () => dialog.close(), 'primary'),
    ),
  );
}
