// A Socket.IO server that stores each edit, and broadcasts it to the sender's room.
import { createServer } from 'node:http';
import express from 'express';
import { Server } from 'socket.io';
import { append } from './journal.js';

const server = createServer(express());
const io = new Server(server);
io.on('connection', (socket) => {
  const { room } = socket.handshake.query;
  socket.join(room);
  socket.on('edit', (edit, acknowledge) => {
    const receipt = append(room, edit);
    socket.to(room).emit('edit', edit);
    acknowledge(receipt);
  });
});
server.listen(process.env.PORT, '127.0.0.1');
