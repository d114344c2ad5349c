// The application behind the proxies. With the argument "callbacks", it serves
// only tenants that have started, and cancels a tenant's work when it stops.
//
// A request for a tenant can be:
//
//   .../wait?ms=N        responds after N milliseconds
//   .../stream?events=N  sends N server-sent events, ten per second
//   a WebSocket          echoes each message
//   anything else        responds with the process ID and the epoch
const { createHash } = require('node:crypto');
const { createServer } = require('node:http');

const usesCallbacks = process.argv.includes('callbacks');

// The open responses and WebSockets of each started tenant.
const tenants = new Map();

// The proxy sets both headers. A key at a new epoch counts as a new tenant.
function tenantOf(request) {
  const headers = request.headers;
  return `${headers['leasenode-key']}@${headers['leasenode-epoch']}`;
}

function isMisdirected(request) {
  return usesCallbacks && !tenants.has(tenantOf(request));
}

// Registers a response or a socket, so that the tenant's stop callback ends it.
function cancelOnStop(request, work) {
  const open = tenants.get(tenantOf(request));
  if (open) {
    open.add(work);
    work.on('close', () => open.delete(work));
  }
}

// Handles the proxy's notice that a tenant starts or stops on this replica.
function handleCallback(request, response) {
  const tenant = tenantOf(request);
  if (request.headers['leasenode-event'] === 'start') {
    tenants.set(tenant, new Set());
  } else {
    for (const work of tenants.get(tenant) ?? []) {
      work.destroy();
    }
    tenants.delete(tenant);
  }
  response.writeHead(204).end();
}

function wait(response, milliseconds) {
  const timer = setTimeout(() => response.end('done'), milliseconds);
  response.on('close', () => clearTimeout(timer));
}

function stream(response, events) {
  response.writeHead(200, { 'Content-Type': 'text/event-stream' });
  let sent = 0;
  const timer = setInterval(() => {
    response.write(`data: ${sent}\n\n`);
    sent += 1;
    if (sent === events) {
      clearInterval(timer);
      response.end();
    }
  }, 100);
  response.on('close', () => clearInterval(timer));
}

function handleTenant(request, response) {
  cancelOnStop(request, response);
  const [path, query] = request.url.split('?');
  const parameters = new URLSearchParams(query);
  if (path.endsWith('/wait')) {
    wait(response, Number(parameters.get('ms')));
  } else if (path.endsWith('/stream')) {
    stream(response, Number(parameters.get('events')));
  } else {
    response.end(`${process.pid} ${request.headers['leasenode-epoch']}`);
  }
}

function handleRequest(request, response) {
  if (request.url === '/leasenode') {
    handleCallback(request, response);
  } else if (!request.headers['leasenode-key']) {
    response.writeHead(204).end(); // the proxy's health check
  } else if (isMisdirected(request)) {
    response.writeHead(421).end();
  } else {
    handleTenant(request, response);
  }
}

// Echoes WebSocket frames of up to 125 bytes (RFC 6455, section 5.2). A
// client's frame has this layout. The echo has no mask.
//
//   byte 0     the frame's type
//   byte 1     the payload's length, in the low 7 bits
//   bytes 2-5  the mask
//   the rest   the payload, XORed with the mask
function echoFrames(socket) {
  const headerLength = 6;
  let pending = Buffer.alloc(0);
  socket.on('data', (data) => {
    pending = Buffer.concat([pending, data]);
    while (pending.length >= headerLength) {
      const end = headerLength + (pending[1] & 0x7f);
      if (pending.length < end) {
        return;
      }
      const mask = pending.subarray(2, headerLength);
      const masked = pending.subarray(headerLength, end);
      const payload = masked.map((byte, i) => byte ^ mask[i % 4]);
      socket.write(Buffer.from([pending[0], payload.length, ...payload]));
      pending = pending.subarray(end);
    }
  });
}

// Accepts a WebSocket by hand, so that the benchmark needs no npm packages.
function handleUpgrade(request, socket) {
  socket.on('error', () => socket.destroy());
  socket.on('end', () => socket.end());
  if (isMisdirected(request)) {
    socket.end('HTTP/1.1 421 Misdirected Request\r\nConnection: close\r\n\r\n');
    return;
  }
  cancelOnStop(request, socket);

  // RFC 6455 prescribes this hash, and the constant in it.
  const accept = createHash('sha1')
    .update(request.headers['sec-websocket-key'])
    .update('258EAFA5-E914-47DA-95CA-C5AB0DC85B11')
    .digest('base64');
  socket.write(
    'HTTP/1.1 101 Switching Protocols\r\n' +
      'Connection: Upgrade\r\n' +
      'Upgrade: websocket\r\n' +
      `Sec-WebSocket-Accept: ${accept}\r\n\r\n`,
  );
  echoFrames(socket);
}

const server = createServer(handleRequest);
server.on('upgrade', handleUpgrade);
server.listen(process.env.PORT, '127.0.0.1');

// Like an ordinary application, exit when the last connection has closed.
process.on('SIGTERM', () => server.close());
