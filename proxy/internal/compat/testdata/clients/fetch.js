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
    throw new Error(
      `${response.status} (Proxy-Status: ${response.headers.get('Proxy-Status')}) ${await response.text()}`,
    );
  }
  return response;
}

export function tenant(url, key) {
  return {
    async send(edit) {
      const response = await post(new URL(`/tenants/${key}/edits`, url), {
        edit,
      });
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
