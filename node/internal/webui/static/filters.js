// The search, and the input fields with which the views filter their rows.
import { h } from './dom.js';
import { attributesText, spelled, unspelled } from './format.js';
import { adjust, go } from './route.js';

/** Returns the form in which texts are compared. */
const folded = (text) => text.normalize().toLowerCase();

/** Returns a tenant's name as it was before a proxy percent-encoded it, and any other name unchanged. */
function decoded(name) {
  if (!name.includes('%')) return name;
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

/** Percent-encodes each segment of a key as a proxy does, which uses Go's url.PathEscape. */
const encoded = (key) =>
  key.replace(/[^\w/.~$&+=:@-]/gu, (c) =>
    c < '\x80'
      ? `%${c.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`
      : encodeURIComponent(c),
  );

/** The forms in which a search finds a name: as it is stored, as it is shown, and decoded. */
const FORMS = [String, spelled, decoded];

/** Whether text is the whole of name, in one of its forms. */
export const isNameOf = (text, name) => FORMS.some((form) => form(name) === text);

/** Returns the keys that a search text can name, the likeliest first. */
export function keysNamedBy(find) {
  const text = find.trim();
  return [...new Set([find, text, unspelled(text), encoded(text)])];
}

/**
 * Filters rows by a search text, without the spaces around it. "owner:NAME" matches that owner
 * exactly, and the keys that begin with that text. textOf(row, form) returns the text to search,
 * with form applied to each name. The text is cached in the row.
 */
export function found(rows, find, textOf = leaseText) {
  const wanted = folded(find.trim());
  if (wanted === '') return rows;
  if (find.trimStart().startsWith('owner:')) {
    const owner = find.trimStart().slice('owner:'.length);
    const owners = [owner, owner.trim(), unspelled(owner.trim())];
    const isOwned = (row) => owners.includes(row.owner);
    return rows.filter((row) => isOwned(row) || row.key?.startsWith(find.trim()));
  }
  const allForms = (row) => [...new Set(FORMS.map((form) => textOf(row, form)))].join('\n');
  return rows.filter((row) => (row.text ??= folded(allForms(row))).includes(wanted));
}

/** The text of a lease or an event. `from` is the previous owner in a handoff. */
function leaseText({ key, owner, from, attributes = {} }, form) {
  return `${form(key)}\n${form(owner)}\n${form(from ?? '')}\n${attributesText(attributes, form)}`;
}

/** The search field of a view, which edits the route's "find" parameter. */
export function findField(label, attributes = {}) {
  const placeholder = matchMedia('(max-width: 900px)').matches ? 'Find' : label;
  return h('input', {
    type: 'search',
    id: 'find',
    placeholder,
    'aria-label': label,
    spellcheck: 'false',
    autocomplete: 'off',
    input: (event) => adjust({ find: event.target.value }),
    ...attributes,
  });
}

/**
 * The field that edits the route's "prefix" parameter, which limits what the page reads. Returns the
 * element, and set(prefix), which shows the route's prefix unless the user is editing it.
 */
export function prefixField() {
  let shown = '';
  const submit = () => {
    if (element.value !== shown) go({ prefix: element.value });
  };
  const element = h('input', {
    type: 'search',
    id: 'prefix',
    placeholder: 'Prefix',
    'aria-label': 'Key prefix',
    spellcheck: 'false',
    autocomplete: 'off',
    autocapitalize: 'off',
    // The field's × causes no 'change' event, and neither does typing the same prefix after it.
    input: () => element.value === '' && submit(),
    keydown: (event) => event.key === 'Enter' && submit(),
    change: submit,
    blur: submit,
  });
  const set = (prefix) => {
    // An emptied field is submitted at once, and the user may have typed on since.
    const isTypedOn = prefix === '' && element.value !== shown;
    if (prefix !== shown && !isTypedOn) element.value = prefix;
    shown = prefix;
  };
  return { element, set };
}

/**
 * A row of radio buttons. Each option is [value, text, tooltip]. Returns the element, and
 * set(value), which selects an option.
 */
export function choice(label, name, options, onChange) {
  const inputs = options.map(([value, text, title]) =>
    h(
      'label',
      { title },
      h('input', { type: 'radio', name, value, change: () => onChange(value) }),
      h('span', {}, text),
    ),
  );
  const element = h('fieldset', { class: 'choice-bar' }, h('legend', {}, label), inputs);
  const set = (value) => {
    for (const input of element.querySelectorAll('input')) input.checked = input.value === value;
  };
  return { element, set };
}
