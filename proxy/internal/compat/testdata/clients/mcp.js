import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { SessionLost } from './errors.js';

function rethrow(error) {
  throw error.status === 404 ? new SessionLost(error.message) : error;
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
