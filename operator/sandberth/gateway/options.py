"""Parses the gateway's command line."""

import argparse
import os
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from pathlib import Path

import dns.resolver

from sandberth.gateway.rules import endpoint_of
from sandberth.kube.resources.network import blocked_ranges_of

_ENDPOINT_HELP = "NAME:PORT of a host that may be private, or on another port than 80 and 443"


def parse(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    """Return the options, or exit with a message that names the wrong one."""
    parser = argparse.ArgumentParser(prog="sandberth-gateway", description="Runs one replica of the gateway.")
    add = parser.add_argument
    address = _explained(_address_of)
    add("--address", type=address, required=True, help="the IP address of the gateway's Service")
    add("--operator", type=address, required=True, help="the IP address of the Service sandberth-feed")
    add("--endpoint", type=_explained(endpoint_of), action="append", default=[], help=_ENDPOINT_HELP)
    add("--blocked-ranges", type=_explained(blocked_ranges_of), default=(), help="public ranges, separated by commas")
    add("--nameserver", type=address, action="append", help="by default, those of the Pod")
    add("--marker", type=Path, default="/run/gateway/has-served", help="a file that outlives the container's restart")
    add("--no-log-hosts", action="store_true", help="do not log the hosts that Sandboxes ask for")
    options = parser.parse_args(arguments)
    if not os.access(options.marker.parent, os.W_OK):
        parser.error(f"argument --marker: cannot write to {options.marker.parent}; mount an emptyDir there")
    try:
        options.nameserver = options.nameserver or list(map(str, dns.resolver.Resolver().nameservers))
    except dns.resolver.NoResolverConfiguration:
        parser.error("/etc/resolv.conf names no nameserver; give --nameserver")
    return options


def _address_of(text: str) -> str:
    if text.startswith("$("):  # The kubelet leaves a reference as it is if it lacks the variable.
        raise ValueError(f"{text} is not set; create that Service, and then delete this Pod")
    return str(ip_address(text))


def _explained(parse_value: Callable[[str], object]) -> Callable[[str], object]:
    """Keep the message of a ValueError, which argparse would replace with its own."""

    def parse_or_explain(text: str) -> object:
        try:
            return parse_value(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(str(error)) from error

    return parse_or_explain
