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
  return {
    send: (edit) => socket.emitWithAck('edit', edit),
    close: () => socket.close(),
  };
}

export const polling = (url, room) => connect(url, room, ['polling']);
export const websocket = (url, room) => connect(url, room, ['websocket']);
export const upgrade = (url, room) => connect(url, room, ['polling', 'websocket']);
