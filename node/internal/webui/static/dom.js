// DOM helpers. They never parse HTML, so keys, owners and attributes cannot inject markup.

/**
 * Creates an element. In attributes, a function adds a listener and a boolean toggles the
 * attribute. Children are elements or strings; null is skipped.
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') {
      element.addEventListener(name, value);
    } else if (value === true) {
      element.setAttribute(name, '');
    } else if (value !== false && value !== null && value !== undefined) {
      element.setAttribute(name, value);
    }
  }
  element.append(...given(children));
  return element;
}

const given = (children) =>
  children.flat(Infinity).filter((child) => child !== null && child !== undefined);

/** Sets the text of an element if it has changed, to avoid a repaint. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Replaces the children of element with children(), unless signature is unchanged. */
export function replaceIfChanged(element, signature, children) {
  if (element.signature === signature) return;
  element.signature = signature;
  element.replaceChildren(...given(children()));
}

export const byId = (id) => document.getElementById(id);
