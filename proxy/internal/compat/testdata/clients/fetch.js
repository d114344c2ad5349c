// Plain HTTP clients: one names its tenant in the path, and one has a session cookie.
// main.js describes what a client must provide.
import { SessionLost } from './errors.js';

// Neither fetch nor a proxy may retry a POST that was sent, so every failure shows.
async function post(url, body, headers) {
  const response = await fetch(url, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json', ...headers },
    body: JSON.stringify(body),
  });
  if (response.status === 401) {
    throw new SessionLost(await response.text());
  }
  if (!response.ok) {
    const proxyStatus = response.headers.get('Proxy-Status');
    const text = await response.text();
    throw new Error(`${response.status} (Proxy-Status: ${proxyStatus}) ${text}`);
  }
  return response;
}

export function tenant(url, key) {
  return {
    async send(edit) {
      const response = await post(new URL(`/tenants/${key}/edits`, url), { edit });
      return response.json();
    },
  };
}

export async function session(url) {
  const login = await post(new URL('/login', url), {});
  const [cookie] = login.headers.get('Set-Cookie').split(';');
  return {
    async send(edit) {
      const response = await post(new URL('/edits', url), { edit }, { cookie });
      return response.json();
    },
  };
}
