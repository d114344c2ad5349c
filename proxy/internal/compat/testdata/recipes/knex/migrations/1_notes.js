export const up = (db) =>
  db.schema.createTable('notes', (table) => {
    table.increments();
    table.text('body');
  });

export const down = (db) => db.schema.dropTable('notes');
