// The Go and Python clients have the same rules. clients/testdata/endpoints.json keeps them alike.

/** Returns the items of a list. Commas, white space and a byte order mark separate them. */
export function listItems(list: string): string[] {
  return list.split(/[,\s\u0085]/).filter(Boolean);
}

/**
 * Returns the base URL of an endpoint, or undefined if it is neither a URL nor host:port. `scheme`,
 * such as "http://", is for the latter.
 */
export function endpointURL(endpoint: string, scheme: string): string | undefined {
  const [, given, written = '', port, path = ''] =
    /^(https?:\/\/)?(\[[^\]]+\]|[^:/]+)(?::(\d+))?((?!.*:\/\/)\/[^?#;"']*)?$/.exec(endpoint) ?? [];
  const host = written.includes(':') ? written : written.replace(/^\[(.*)\]$/, '$1');
  const isComplete = given !== undefined || (port !== undefined && path === '');
  const url = `${given ?? scheme}${host}${port ? `:${port}` : ''}${path}`;
  const isValid = isComplete && isHost(host) && Number(port) !== 0 && URL.canParse(url);
  return isValid ? url.replace(/\/+$/, '') : undefined;
}

/** Checks what `URL` does not: it accepts quotes in a name, and reads 10.0.1 and 010 as IPv4. */
function isHost(host: string): boolean {
  if (/^\d*\.[\d.]*$|(^|\.)(\d+|0x[\da-f]*)\.?$/i.test(host) && !host.startsWith('[')) {
    return /^((0|[1-9]\d*)\.){3}(0|[1-9]\d*)$/.test(host);
  }
  return host.startsWith('[') || /^[\w-]+(\.[\w-]+)*\.?$/.test(host);
}
