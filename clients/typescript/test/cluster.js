// A cluster of real processes. LEASENODE_PROGRAM is the path of the binary, and defaults to the
// output of "make build".

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, openSync, closeSync, rmSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { Client } from 'leasenode';

const program =
  process.env.LEASENODE_PROGRAM ??
  fileURLToPath(new URL('../../../bin/leasenode', import.meta.url));
const env = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !name.startsWith('LEASENODE_')),
);

/** The limit for every wait. It allows for a busy machine. */
export const testTimeoutMs = 60_000;

/** Calls `done` until it returns a truthy value, and returns that value. */
export async function eventually(what, done) {
  for (const end = performance.now() + testTimeoutMs; performance.now() < end; await sleep(50)) {
    const result = await done();
    if (result) {
      return result;
    }
  }
  throw new Error(`it never came to pass that ${what}`);
}

export class Cluster {
  nodes = [];
  links;
  #dir = mkdtempSync(join(tmpdir(), 'leasenode-'));
  #portReservation; // a listener on the first port of the cluster's block
  #flags;

  /**
   * Starts three nodes with more `flags`, and waits until they serve.
   *
   * A `partitionable` cluster has `links`, which relay its Raft traffic through this event loop. On
   * a busy machine, the loop cannot keep up with that and other work, so do not share such a cluster.
   */
  static async start({ flags = [], partitionable = false } = {}) {
    if (!existsSync(program)) {
      throw new Error(
        `there is no ${program}: run "make build" in the root of the repository, or set LEASENODE_PROGRAM`,
      );
    }
    const cluster = new Cluster();
    cluster.#flags = flags;
    // Offsets 2 to 7 of the block are for the nodes, and those from 20 for the proxies between
    // them.
    const ports = await cluster.#claimPorts();
    cluster.nodes = [1, 2, 3].map((k) => ({
      id: `n${k}`,
      peer: `127.0.0.1:${ports + 2 * k}`,
      api: `127.0.0.1:${ports + 2 * k + 1}`,
    }));
    if (partitionable) {
      cluster.links = new Links(cluster.nodes, ports + 20);
    }
    cluster.nodes.forEach((node) => cluster.run(node));
    try {
      await cluster.#initialize();
    } catch (cause) {
      await cluster.#shutDown(); // or the nodes would keep this process running
      throw new Error(`the cluster did not start; its logs are in ${cluster.#dir}`, { cause });
    }
    return cluster;
  }

  async #initialize() {
    for (const endpoint of this.endpoints) {
      await eventually('the cluster is initialized', () =>
        fetch(`${endpoint}/v1/init`, { method: 'POST', body: '{}' })
          .then((r) => r.json())
          .then(
            ({ id }) => id,
            () => undefined,
          ),
      );
    }
    await this.client({ timeoutMs: testTimeoutMs }).get('any');
  }

  /** Reserves a block of ports by listening on the first, like the Go package portblock. */
  async #claimPorts() {
    for (;;) {
      // One of 150 blocks of 150 ports each.
      const port = 10_000 + 150 * Math.floor(Math.random() * 150);
      const reservation = createServer().listen(port, '127.0.0.1');
      const taken = await once(reservation, 'listening').then(
        () => false,
        () => true,
      );
      if (!taken && !(await anyPortInUse(port + 3, port + 12))) {
        this.#portReservation = reservation;
        return port;
      }
      reservation.close();
    }
  }

  get endpoints() {
    return this.nodes.map((node) => `http://${node.api}`);
  }
  client(options) {
    return new Client(this.endpoints, { fixedEndpoints: true, ...options });
  }
  dataDir(node) {
    return join(this.#dir, node.id);
  }

  /** Runs a leasenode command against the cluster. */
  command(...args) {
    return promisify(execFile)(
      program,
      [...args, '--endpoints', this.nodes.map(({ api }) => api).join(',')],
      { env },
    );
  }

  run(node) {
    const log = openSync(join(this.#dir, `${node.id}.log`), 'a');
    node.process = spawn(
      program,
      [
        'serve',
        '--id',
        node.id,
        '--data-dir',
        this.dataDir(node),
        '--peer-addr',
        node.peer,
        '--api-addr',
        node.api,
        '--cluster',
        this.nodes.map(({ id, peer }) => `${id}=${peer}`).join(','),
        ...(this.links ? ['--dial', this.links.from(node)] : []),
        ...this.#flags,
      ],
      { env: { ...env, LEASENODE_PARENT_PIPE_FD: '3' }, stdio: ['ignore', log, log, 'pipe'] },
    ); // the node exits with this process
    closeSync(log);
  }

  /** Returns the leader. */
  async leader() {
    return eventually('somebody leads', async () => {
      for (const node of this.nodes) {
        const status = await fetch(`http://${node.api}/v1/status`, {
          signal: AbortSignal.timeout(1000),
        })
          .then((r) => r.json())
          .catch(() => ({}));
        const leader = this.nodes.find(({ id }) => id === status.leader);
        if (leader) {
          return leader;
        }
      }
      return undefined;
    });
  }

  async kill(node) {
    if (node.process.exitCode === null && node.process.signalCode === null) {
      node.process.kill('SIGKILL');
      await once(node.process, 'exit');
    }
  }

  async stop() {
    await this.#shutDown();
    rmSync(this.#dir, { recursive: true, force: true });
  }

  async #shutDown() {
    await Promise.all(this.nodes.map((node) => this.kill(node)));
    this.links?.close();
    this.#portReservation.close();
  }
}

/** Proxies between the nodes, one for each pair and direction. */
class Links {
  #links = [];
  #sockets = new Set();

  constructor(nodes, port) {
    for (const from of nodes) {
      for (const to of nodes.filter((node) => node !== from)) {
        const link = { from, to, port: port++, cut: false };
        link.server = createServer((socket) => this.#join(link, socket)).listen(
          link.port,
          '127.0.0.1',
        );
        this.#links.push(link);
      }
    }
  }

  /** The value of --dial for a node. */
  from(node) {
    return this.#links
      .filter(({ from }) => from === node)
      .map(({ to, port }) => `${to.id}=127.0.0.1:${port}`)
      .join(',');
  }

  /** Partitions a node from the others by silently dropping its traffic. */
  cut(node) {
    this.#links
      .filter(({ from, to }) => from === node || to === node)
      .forEach((link) => {
        link.cut = true;
      });
    this.#sockets.forEach((socket) => socket.link.cut && socket.unpipe().pause());
  }

  // Ends the partition, and closes the connections that it has stalled, so that the nodes
  // reconnect.
  heal() {
    this.#links.forEach((link) => {
      link.cut = false;
    });
    this.#sockets.forEach((socket) => socket.isPaused() && socket.destroy());
  }

  close() {
    this.#links.forEach(({ server }) => server.close());
    this.#sockets.forEach((socket) => socket.destroy());
  }

  // Relays an accepted socket to the link's target. When either side closes, so does the other. On
  // a cut link, there is no other side, and the socket stays open without being read.
  #join(link, socket) {
    const [host, port] = link.to.peer.split(':');
    if (link.cut) {
      this.#track(link, socket);
      socket.pause();
      return;
    }
    const target = connect(port, host);
    this.#track(link, socket, target);
    this.#track(link, target, socket);
    socket.pipe(target).pipe(socket);
  }

  // Remembers a socket of a link until it closes, and then closes its other side, if it has one.
  #track(link, socket, otherSide) {
    socket.link = link;
    this.#sockets.add(socket);
    socket
      .on('error', () => {})
      .on('close', () => {
        this.#sockets.delete(socket);
        otherSide?.destroy();
      });
  }
}

async function anyPortInUse(first, last) {
  for (let port = first; port <= last; port++) {
    const socket = connect(port, '127.0.0.1');
    const open = await new Promise((resolve) => {
      socket.once('connect', () => resolve(true)).once('error', () => resolve(false));
    });
    socket.destroy();
    if (open) {
      return true;
    }
  }
  return false;
}

/** Injects faults between a client and the nodes. */
export class Network {
  /** Connections are refused. */
  down = false;
  /** Requests are executed, but their responses are lost. */
  deaf = false;
  /** Called before a response is delivered to the client. */
  onResponse = () => {};
  /** Paths of the delivered requests. */
  requests = [];
  /** The signals of the requests in flight. */
  pending = new Set();

  /** With a clock, `onResponse` receives the send time of the request. */
  constructor(clock) {
    this.clock = clock;
  }

  fetch = async (url, init) => {
    if (this.down) {
      throw new TypeError('fetch failed', {
        cause: Object.assign(new Error('connection refused by the test'), { syscall: 'connect' }),
      });
    }
    this.requests.push(new URL(url).pathname);
    const sentAt = this.clock?.now();
    this.pending.add(init.signal);
    try {
      const response = await fetch(url, init);
      const text = await response.text();
      await this.onResponse(sentAt);
      if (this.deaf) {
        throw new TypeError('the response was lost by the test');
      }
      return new Response(text, { status: response.status, headers: response.headers });
    } finally {
      this.pending.delete(init.signal);
    }
  };
}

/** A clock that the test advances. */
export class ManualClock {
  ms = 5000;
  now = () => this.ms;
}
