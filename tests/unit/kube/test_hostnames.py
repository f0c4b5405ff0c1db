"""Entries of `allowedHosts`, as people type them."""

import re
from pathlib import Path

import pytest
import yaml

from sandberth.kube.hostnames import MAX_ALLOWED_HOSTS, allowed_host

LONGEST = ".".join(["a" * 63] * 3 + ["b" * 61])
SPELLINGS = {
    "pypi.org": "pypi.org",
    " PyPI.org.\n": "pypi.org",
    "*": "*",
    "*.Debian.ORG.": "*.debian.org",
    "_acme.1password.com": "_acme.1password.com",
    "xn--bcher-kva.example": "xn--bcher-kva.example",
    f"{LONGEST}.": LONGEST,
}


@pytest.mark.parametrize(("typed", "stored"), SPELLINGS.items())
def test_an_entry_is_stored_in_one_spelling(typed, stored):
    assert allowed_host(typed) == stored


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("https://API.example.com/v1?a=b", "is a URL: write only the host's name, such as api.example.com"),
        ("http://me@example.com:8080", "is a URL: write only the host's name, such as example.com"),
        ("example.com/simple", "is a URL: write only the host's name, such as example.com"),
        ("example.com:443", "has a port: write only the host's name, such as example.com"),
        ("*.example.com:8000", "has a port: write only the host's name, such as *.example.com"),
        *[
            (address, "is an address or a range")
            for address in (
                "192.0.2.1",
                "192.0.2.0/24",
                "192.0.2.1:80",
                "2001:db8::1",
                "::/0",
                "http://[2001:db8::1]:80",
            )
        ],
        (".example.com", "write *.example.com for the subdomains, and example.com for the domain itself"),
        ("bücher.example", "Punycode"),
        ("\N{KELVIN SIGN}.example", "Punycode"),  # In lower case, this sign is an ASCII letter.
        ("a.example,b.example", "each name as an entry of its own"),
        ("a.example b.example", "each name as an entry of its own"),
        ("localhost", "only one label"),
        ("*.com", "only one label"),
        *[
            (text, "is not a host name")
            for text in ("", ".", "*.", "*.*.example.com", "a*.example.com", "a..example", "a.example..", "127.1")
        ],
        (f"*.{LONGEST}", "is not a host name"),
    ],
)
def test_the_error_for_a_wrong_entry_says_what_to_write(typed, advice):
    with pytest.raises(ValueError, match=re.escape(advice)) as raised:
        allowed_host(typed)
    assert str(raised.value).startswith(repr(typed)[:6])


def test_the_error_for_a_url_leaves_its_secrets_out():
    with pytest.raises(ValueError, match=r"such as example\.com") as raised:
        allowed_host("https://me:secret@example.com/v1?key=secret")
    assert "secret" not in str(raised.value)


def test_the_crd_takes_every_stored_spelling_and_has_the_same_limit():
    crd = yaml.safe_load((Path(__file__).parents[3] / "crds/sandboxes.sandberth.dev.yaml").read_text())
    field = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["allowedHosts"]
    assert field["maxItems"] == MAX_ALLOWED_HOSTS
    pattern = field["items"]["x-kubernetes-validations"][0]["rule"].split("'")[1]
    assert all(re.fullmatch(pattern, stored) for stored in SPELLINGS.values())
