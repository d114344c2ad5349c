// Notes in a SQLite database per tenant, behind "leasenode proxy --sqlite". See README.md.
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import Database from 'libsql';

// The file changes when the tenant moves, so each request opens the one that it is given.
function withDatabase(request, use) {
  const db = new Database(request.headers['leasenode-database']);
  try {
    db.exec('PRAGMA busy_timeout = 30000'); // the proxy also takes the write lock
    db.exec('PRAGMA synchronous = NORMAL'); // the proxy makes commits durable
    db.exec('CREATE TABLE IF NOT EXISTS notes (body TEXT NOT NULL)');
    return use(db);
  } finally {
    db.close();
  }
}

async function handle(request, response) {
  const isNotes = /^\/tenants\/[^/]+\/notes(\?|$)/.test(request.url);
  if (isNotes && request.method === 'POST') {
    const body = await text(request);
    withDatabase(request, (db) => db.prepare('INSERT INTO notes VALUES (?)').run(body));
    response.writeHead(204).end();
  } else if (isNotes && request.method === 'GET') {
    const rows = withDatabase(request, (db) =>
      db.prepare('SELECT body FROM notes ORDER BY rowid').all(),
    );
    response.writeHead(200, { 'Content-Type': 'application/json' });
    response.end(JSON.stringify(rows.map((row) => row.body)));
  } else {
    response.writeHead(404).end();
  }
}

createServer((request, response) => {
  handle(request, response).catch((error) => {
    console.error(error);
    response.writeHead(500).end();
  });
}).listen(process.env.PORT, '127.0.0.1');
