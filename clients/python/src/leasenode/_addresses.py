"""Parses lists of endpoints.

The Go and TypeScript clients have the same rules. clients/testdata/endpoints.json keeps them alike.
"""

import ipaddress
import re
from collections.abc import Sequence

from ._errors import require

ENDPOINT = r"""(https?://)?(\[[^\]]+\]|[^:/]+)(?::([0-9]{1,5}))?((?!.*://)/[^?#;"']*)?"""
LIMIT = 'addresses such as ["http://10.0.0.1:7201"], given here or in LEASENODE_ENDPOINTS'


def parse_endpoints(endpoints: str | Sequence[str], scheme: str) -> list[str]:
    """Returns the URLs of the endpoints in one or more lists.

    Commas, white space and a byte order mark separate the items.
    """
    lists = [endpoints] if isinstance(endpoints, str) else list(endpoints)
    require(all(isinstance(text, str) for text in lists), "endpoints", LIMIT)
    # Checked first: a separator can split a password, and the other errors quote an item.
    require("@" not in "".join(lists), "endpoints", 'free of "@", as in user:password@')
    urls = [endpoint_url(item, scheme) for item in re.findall(r"[^,\s\ufeff]+", ",".join(lists))]
    require(urls, "endpoints", LIMIT)
    schemes_match = all(url.startswith(scheme) for url in urls)
    require(schemes_match, "endpoints", "https URLs with TLS or a token")
    return urls


def endpoint_url(endpoint: str, scheme: str) -> str:
    """Returns the base URL of an endpoint, which is a URL or host:port."""
    match = re.fullmatch(ENDPOINT, endpoint)
    given, host, port, path = match.groups("") if match else ("", "", "", "")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    is_complete = given or (port and not path)
    valid = is_complete and is_host(host) and (not port or 0 < int(port) < 65536)
    require(valid, "endpoints", f"host:port addresses or URLs, which {endpoint!r} is not")
    authority = (f"[{host}]" if ":" in host else host) + (port and f":{port}")
    return ((given or f"{scheme}://") + authority + path).rstrip("/")


def is_host(host: str) -> bool:
    """Reports whether host is an IP address, or has the form of a host name."""
    if ":" not in host and not re.fullmatch(r"[0-9]*\.[0-9.]*", host):
        return bool(re.fullmatch(r"[\w-]+(\.[\w-]+)*\.?", host, re.ASCII))
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
