"""Chooses the proxy for a server from $HTTPS_PROXY, $HTTP_PROXY and $NO_PROXY, by the rules of Go and so of kubectl.

Python's own rules differ: they prefer lower-case names, know no address ranges or ports, and read system settings.
Source: https://pkg.go.dev/golang.org/x/net/http/httpproxy#Config
"""

import os
from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit


def environment_proxy(server: str) -> str | None:
    """Return the proxy URL for a server, or None. Loopback addresses never use a proxy."""
    url = urlsplit(server)
    host = url.hostname or ""
    port = url.port or (443 if url.scheme == "https" else 80)
    proxy = _variable(f"{url.scheme}_proxy")
    if not proxy or _is_loopback(host):
        return None
    if any(_matches(each.strip().lower(), host, port) for each in _variable("no_proxy").split(",")):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _variable(name: str) -> str:
    return os.environ.get(name.upper()) or os.environ.get(name, "")


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        return ip_address(host).is_loopback
    return host == "localhost"


def _matches(pattern: str, host: str, port: int) -> bool:
    """Return whether one item of $NO_PROXY covers the server."""
    if pattern == "*":
        return True
    pattern = pattern.removesuffix(f":{port}") if pattern.count(":") == 1 or "]:" in pattern else pattern
    with suppress(ValueError):
        address = ip_address(host)
        with suppress(ValueError):
            return address in ip_network(pattern.strip("[]"), strict=False)
        return False
    if pattern.startswith((".", "*.")):  # NO_PROXY patterns that start with "." or "*." match only subdomains.
        return host.endswith(pattern.removeprefix("*"))
    return bool(pattern) and (host == pattern or host.endswith(f".{pattern}"))
