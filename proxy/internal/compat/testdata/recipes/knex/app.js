import express from 'express';
import knex from 'knex';
import { isCustomer } from './customers.js';
import { configFor } from './knexfile.js';

async function withDatabase(request, use) {
  const db = knex(configFor(request.get('Leasenode-Database')));
  try {
    return await use(db);
  } finally {
    await db.destroy();
  }
}

async function migrate(db) {
  // latest() writes its lock even if nothing is pending, and each start would cause an upload.
  const [, pending] = await db.migrate.list();
  if (pending.length > 0) await db.migrate.latest();
}

const app = express();

app.post('/leasenode', async (request, response) => {
  if (request.get('Leasenode-Event') === 'start') {
    if (!isCustomer(request.get('Leasenode-Key'))) return response.sendStatus(404);
    await withDatabase(request, migrate);
  }
  response.sendStatus(204);
});

app.post('/notes', express.text(), async (request, response) => {
  await withDatabase(request, (db) => db('notes').insert({ body: request.body }));
  response.sendStatus(204);
});

app.listen(process.env.PORT, '127.0.0.1');
