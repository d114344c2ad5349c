// An MCP server with one tool, which stores an edit. Its sessions exist only in memory.
import { randomUUID } from 'node:crypto';
import { NodeStreamableHTTPServerTransport } from '@modelcontextprotocol/node';
import { isInitializeRequest, McpServer } from '@modelcontextprotocol/server';
import express from 'express';
import { z } from 'zod';
import { append } from './journal.js';

const sessions = new Map();

async function createSession() {
  const transport = new NodeStreamableHTTPServerTransport({
    sessionIdGenerator: randomUUID,
    onsessioninitialized: (id) => sessions.set(id, transport),
  });
  const server = new McpServer({ name: 'journal', version: '1.0.0' });
  const inputSchema = z.object({ edit: z.string() });
  server.registerTool('append', { inputSchema }, ({ edit }) => {
    const receipt = append(transport.sessionId, edit);
    return { content: [{ type: 'text', text: JSON.stringify(receipt) }] };
  });
  await server.connect(transport);
  return transport;
}

const app = express();
app.use(express.json());
app.all('/mcp', async (req, res) => {
  let transport;
  if (isInitializeRequest(req.body)) {
    transport = await createSession();
  } else {
    transport = sessions.get(req.get('Mcp-Session-Id'));
  }
  if (!transport) {
    res.status(404).send('Session not found');
    return;
  }
  await transport.handleRequest(req, res, req.body);
});
app.listen(process.env.PORT, '127.0.0.1');
