// The search, and the input fields with which the views filter their rows.
import { h } from './dom.js';
import { attributesText } from './format.js';
import { adjust, go } from './route.js';

/** Filters rows by a search text. "owner:NAME" matches that owner exactly. */
export function found(rows, find) {
  if (find === '') return rows;
  if (find.startsWith('owner:')) {
    return rows.filter((row) => row.owner === find.slice('owner:'.length));
  }
  const wanted = find.toLowerCase();
  return rows.filter((row) => {
    // The text is cached in the row. `from` is the previous owner, in the rows of the activity
    // view.
    row.text ??=
      `${row.key}\n${row.owner}\n${row.from ?? ''}\n${attributesText(row.attributes ?? {})}`.toLowerCase();
    return row.text.includes(wanted);
  });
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

/** The field that edits the route's "prefix" parameter, which limits what the page reads. */
export function prefixField() {
  return h('input', {
    type: 'search',
    id: 'prefix',
    placeholder: 'Prefix',
    'aria-label': 'Key prefix',
    spellcheck: 'false',
    autocomplete: 'off',
    change: (event) => go({ prefix: event.target.value }),
  });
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
