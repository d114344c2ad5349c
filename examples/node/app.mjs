// Notes in a SQLite database per tenant, behind "leasenode proxy --sqlite". See README.md.
import { createServer } from 'node:http';
import { DatabaseSync } from 'node:sqlite';
import { text } from 'node:stream/consumers';

// Matches /tenants/NAME/notes, with or without a query string.
const NOTES_URL = /^\/tenants\/[^/]+\/notes(\?|$)/;

// The proxy names the tenant's database in a header. The file changes when the tenant moves, so
// each request opens the one that it is given.
function withDatabase(request, work) {
  // Wait for the write lock, which the proxy also takes.
  using db = new DatabaseSync(request.headers['leasenode-database'], { timeout: 30_000 });
  // The proxy makes commits durable, so SQLite need not sync each one.
  db.exec('PRAGMA synchronous = NORMAL');
  db.exec('CREATE TABLE IF NOT EXISTS notes (body TEXT NOT NULL)');
  return work(db);
}

async function addNote(request, response) {
  const body = await text(request);
  withDatabase(request, (db) => db.prepare('INSERT INTO notes VALUES (?)').run(body));

  response.writeHead(204);
  response.end();
}

function listNotes(request, response) {
  const query = 'SELECT body FROM notes ORDER BY rowid';
  const rows = withDatabase(request, (db) => db.prepare(query).all());

  const notes = rows.map((row) => row.body);
  response.writeHead(200, { 'Content-Type': 'application/json' });
  response.end(JSON.stringify(notes));
}

const server = createServer(async (request, response) => {
  const isNotes = NOTES_URL.test(request.url);
  try {
    if (isNotes && request.method === 'POST') {
      await addNote(request, response);
    } else if (isNotes && request.method === 'GET') {
      listNotes(request, response);
    } else {
      response.writeHead(404);
      response.end();
    }
  } catch (error) {
    console.error(error);
    response.writeHead(500);
    response.end();
  }
});

// The proxy chooses the port.
server.listen(process.env.PORT, '127.0.0.1');
