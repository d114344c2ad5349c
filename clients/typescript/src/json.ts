/** Returns the fields of an object, with each bigint as a decimal string, as in the HTTP API. */
export function jsonFields(object: object): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(object).map(([name, value]) => [
      name,
      typeof value === 'bigint' ? String(value) : value,
    ]),
  );
}

/**
 * Makes `JSON.stringify` accept an object with bigint fields. It stays a plain object that can be
 * cloned and compared.
 */
export function serializable<T extends object>(object: T): T {
  return Object.defineProperty(object, 'toJSON', { value: toJSON });
}

function toJSON(this: object): unknown {
  return jsonFields(this);
}
