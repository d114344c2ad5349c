// A SQLite database per tenant, behind "leasenode proxy". See docs/guides/state-handoff.md for the protocol.
import crypto from 'node:crypto';
import fs from 'node:fs/promises';
import { createServer } from 'node:http';
import { dirname } from 'node:path';
import { text } from 'node:stream/consumers';

const { DatabaseSync } = await import('node:sqlite').catch(() => ({}));
if (!DatabaseSync?.prototype.serialize) throw new Error('node:sqlite lacks serialize(): use Node.js 24 (24.16 or later)');
const [store, proxy] = process.argv.slice(2);
if (!proxy) throw new Error('usage: node app.mjs SHARED_DIRECTORY PROXY_URL');
process.chdir(store);

const tenants = new Map(), queues = new Map(); // by Leasenode-Key
const sha256 = (data) => crypto.hash('sha256', data);
const ref = (epoch, sequence) => [epoch, 1, sequence].map((n) => String(n).padStart(20, '0')).join('/');

async function sync(path) { // and its parents
  const file = await fs.open(path);
  await Promise.all([file.sync().finally(() => file.close()), path !== '.' && sync(dirname(path))]);
}

async function put({ key, dir }, name, data, from) {
  const attempt = crypto.randomUUID(), temp = `.new-${attempt}`, path = `${dir}/${name}`;
  const header = { leasenode_state: 1, key, owner: proxy, attempt, from, bytes: data.length, sha256: sha256(data) };
  await fs.writeFile(temp, [JSON.stringify(header) + '\n', data], { flush: true, mode: 0o600 })
    .then(() => fs.link(temp, path)) // never replaces an object
    .finally(() => fs.rm(temp, { force: true }));
  await sync(dirname(path));
}

async function restore({ key, dir }, name) {
  if (!name) return {};
  const path = `${dir}/${name}`, object = await fs.readFile(path), end = object.indexOf('\n');
  const header = JSON.parse(object.subarray(0, end)), data = object.subarray(end + 1);
  if (header.leasenode_state !== 1 || header.key !== key || header.sha256 !== sha256(data)) throw new Error(`${path} is corrupt`);
  await sync(dirname(path)); // its writer may have crashed before syncing
  return /\/0+$/.test(name) ? restore({ key, dir }, header.from) : { from: name, data };
}

async function start(id, epoch, forgotten) {
  const key = `tenants/${id}`, marker = ref(epoch, 0);
  let dir = key.replace(/[^a-z0-9.-]+/g, (s) => Buffer.from(s).toString('hex').replace(/../g, '_$&'));
  if (dir.length > 160) dir = `${dir.slice(0, 90)}__${sha256(key)}`;
  await fs.mkdir(`${dir}/${dirname(marker)}`, { recursive: true });
  const names = await fs.readdir(dir, { recursive: true });
  const latest = names.filter((name) => /^\d+\/\d+\/\d+$/.test(name) && name >= ref(forgotten + 1n, 0)).sort().at(-1);
  if (latest >= marker) throw new Error(`${key} has a newer owner`);
  const { from, data } = await restore({ key, dir }, latest);
  await put({ key, dir }, marker, '', from); // supersedes late uploads from former owners
  const db = new DatabaseSync(':memory:');
  if (data) db.deserialize(data);
  db.exec('CREATE TABLE IF NOT EXISTS notes (body TEXT NOT NULL)');
  tenants.set(id, { key, dir, epoch, db, sequence: 0 });
}

async function collectGarbage(id, { dir, epoch, sequence }) {
  // The proxy passes this response only while it holds the lease, so every later owner sees this checkpoint.
  if (await (await fetch(new URL(`/tenants/${id}/epoch`, proxy))).text() !== JSON.stringify({ id, epoch })) return;
  for (const name of await fs.readdir(dir, { recursive: true })) {
    if (name >= ref(epoch, sequence) || ref(epoch, 0).startsWith(name)) continue;
    await fs.rm(`${dir}/${name}`, { recursive: true, force: true });
  }
}

async function handle(id, { method, url, headers }, body) {
  const { 'leasenode-event': event, 'leasenode-epoch': epoch, 'leasenode-forgotten-at-epoch': forgotten } = headers;
  const tenant = tenants.get(id), route = `${method} ${url.split('?')[0].split('/').slice(3).join('/')}`;
  if (event === 'start') await start(id, epoch, BigInt(forgotten));
  if (event === 'stop' && tenant?.epoch === epoch && tenants.delete(id)) tenant.db.close();
  if (event) return [204];
  if (tenant?.epoch !== epoch) return [421]; // the proxy restarts the tenant at a new epoch
  if (route === 'GET epoch') return [200, JSON.stringify({ id, epoch })];
  if (route === 'GET notes') return [200, tenant.db.prepare('SELECT json_group_array(body ORDER BY rowid) a FROM notes').get().a];
  if (route !== 'POST notes') return [404];
  tenants.delete(id); // if the checkpoint fails, no request may see the write
  tenant.db.prepare('INSERT INTO notes VALUES (?)').run(body);
  await put(tenant, ref(epoch, ++tenant.sequence), tenant.db.serialize());
  tenants.set(id, tenant);
  if (tenant.sequence % 10 === 1) collectGarbage(id, tenant).catch(console.error);
  return [204];
}

// A tenant's requests and callbacks run one at a time, so reads and stops wait for a checkpoint in progress.
function enqueue(id, task) {
  const done = (queues.get(id) ?? Promise.resolve()).then(task, task);
  queues.set(id, done);
  return done.finally(() => queues.get(id) === done && queues.delete(id));
}

createServer(async (request, response) => {
  try {
    const id = request.headers['leasenode-key'], body = await text(request);
    const [status, result] = id ? await enqueue(id, () => handle(id, request, body)) : [404];
    response.writeHead(status, { 'Content-Type': 'application/json' }).end(result);
  } catch (error) {
    console.error(error);
    response.writeHead(500).end(); // the outcome is unknown
  }
}).listen(process.env.PORT ?? 3000, '127.0.0.1');
