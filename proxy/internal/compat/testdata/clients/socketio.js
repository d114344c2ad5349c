// Clients of servers/socketio.js. main.js describes what a client must provide.
import { io } from 'socket.io-client';

function connect(url, room, transports) {
  // A move disconnects the room. With retries, the client resends what was not acknowledged.
  const socket = io(url.origin, {
    query: { room },
    forceNew: true,
    retries: 3,
    ackTimeout: 10_000,
    transports,
  });
  // A client that loses its WebSocket during the upgrade stays silent until its heartbeat times out.
  socket.io.on('open', () => {
    const { engine } = socket.io;
    engine.once('upgradeError', () => {
      if (engine.upgrading && socket.active) socket.disconnect().connect();
    });
  });
  return {
    send: (edit) => socket.emitWithAck('edit', edit),
    close: () => socket.close(),
  };
}

export const polling = (url, room) => connect(url, room, ['polling']);
export const websocket = (url, room) => connect(url, room, ['websocket']);
export const upgrade = (url, room) => connect(url, room, ['polling', 'websocket']);
