// A sorted collection that stays fast with 100,000 changing rows.

const byKey = (a, b) => (a.key < b.key ? -1 : 1);

/** Keeps a row for each key. A row stays the same object while it changes. */
export class Rows {
  #byKey = new Map();
  #sorted = []; // the result of the latest inOrder
  #added = []; // the rows that were added since then
  #hasGone = false; // whether a row was deleted since then

  get size() {
    return this.#byKey.size;
  }

  get(key) {
    return this.#byKey.get(key);
  }

  /** Sets values of the row of a key, which is added if there is none. */
  set(key, values) {
    const row = this.#byKey.get(key);
    if (row !== undefined) {
      Object.assign(row, values);
      return;
    }
    const added = { id: key, key, isGone: false, ...values };
    this.#byKey.set(key, added);
    this.#added.push(added);
  }

  delete(key) {
    const row = this.#byKey.get(key);
    if (row === undefined) return;
    row.isGone = true;
    this.#hasGone = true;
    this.#byKey.delete(key);
  }

  /** All rows in order. It costs next to nothing if none was added or deleted since the last time. */
  inOrder() {
    if (this.#added.length === 0 && !this.#hasGone) return this.#sorted;

    // Sort only the new rows, and merge them into the others.
    const added = this.#added.filter((row) => !row.isGone).sort(byKey);
    const merged = [];
    let next = 0;
    for (const row of this.#sorted) {
      if (row.isGone) continue;
      while (next < added.length && added[next].key < row.key) {
        merged.push(added[next]);
        next++;
      }
      merged.push(row);
    }
    while (next < added.length) {
      merged.push(added[next]);
      next++;
    }

    this.#added = [];
    this.#hasGone = false;
    this.#sorted = merged;
    return merged;
  }
}
