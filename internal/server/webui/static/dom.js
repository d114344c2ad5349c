// Elements, made without parsing HTML: whatever a key, an owner or an attribute has in it is text.

/**
 * Makes an element. In attributes, a function is a listener, and true and false set and leave out
 * an attribute. Children are elements and texts; null is left out.
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name, value);
    else if (value === true) element.setAttribute(name, '');
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, value);
  }
  element.append(...given(children));
  return element;
}

const given = (children) => children.flat(Infinity).filter((child) => child !== null && child !== undefined);

/** Sets the text of an element, if it is another one: what stays the same is not drawn again. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Replaces the children of an element by those that children returns, unless signature is that of the last time. */
export function replaceIfChanged(element, signature, children) {
  if (element.signature === signature) return;
  element.signature = signature;
  element.replaceChildren(...given(children()));
}
