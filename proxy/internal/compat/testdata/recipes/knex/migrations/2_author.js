export const up = (db) => db.schema.alterTable('notes', (table) => table.text('author'));

export const down = (db) => db.schema.alterTable('notes', (table) => table.dropColumn('author'));
