// The storage that the replicas share: one file per key, with one line per edit.
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';

export const { DATA_DIR, REPLICA } = process.env;

// Stores an edit, and returns the receipt for the client.
export function append(key, edit) {
  appendFileSync(join(DATA_DIR, key), `${REPLICA} ${edit}\n`);
  return { key, edit };
}
