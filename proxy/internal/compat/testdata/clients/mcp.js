// A client of servers/mcp.js. main.js describes what a client must provide.
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { SessionLost } from './errors.js';

function rethrow(error) {
  if (error.status === 404) {
    throw new SessionLost(error.message);
  }
  throw error;
}

export async function session(url) {
  const client = new Client({ name: 'compat', version: '1.0.0' });
  const transport = new StreamableHTTPClientTransport(new URL('/mcp', url));
  await client.connect(transport).catch(rethrow);
  return {
    async send(edit) {
      const result = await client.callTool({ name: 'append', arguments: { edit } }).catch(rethrow);
      return JSON.parse(result.content[0].text);
    },
    close: () => client.close(),
  };
}
