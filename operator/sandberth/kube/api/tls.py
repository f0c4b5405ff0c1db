"""The TLS settings of every connection to an API server or a kubelet."""

import os
import ssl
import tempfile
from pathlib import Path
from typing import NoReturn

_IN_MEMORY = "/dev/shm"  # noqa: S108 - /dev/shm keeps keys off the disk, and is writable with a read-only root.


def client_context(authority: str | Path | None, *, verify: bool = True) -> ssl.SSLContext:
    """Return a context that verifies chain, dates and names against a CA file, or the system's. Raises OSError."""
    context = ssl.create_default_context(cafile=authority)
    # Python 3.13 sets VERIFY_X509_STRICT, which rejects CAs without key identifiers, such as those of EKS. Clear the
    # flag, because kubectl accepts those CAs.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Match Go's TLS checks: trust even non-root certificates in the CA file, and never use the Common Name as a host
    # name.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.hostname_checks_common_name = False
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def private_folder() -> tempfile.TemporaryDirectory[str]:
    """Return a temporary folder for keys, in memory where possible. The `ssl` module reads keys only from files."""
    return tempfile.TemporaryDirectory(dir=_IN_MEMORY if os.access(_IN_MEMORY, os.W_OK) else None)


def presenting_context(authority: bytes | None, certificate: str, key: str, *, verify: bool) -> ssl.SSLContext:
    """Return a `client_context` with a client certificate, all from PEM data. Raises OSError or ValueError."""
    with private_folder() as folder:
        ca_file, certificate_file, key_file = (Path(folder, name) for name in ("ca", "certificate", "key"))
        ca_file.write_bytes(authority or b"")
        certificate_file.write_bytes(certificate.encode())
        key_file.write_bytes(key.encode())
        context = client_context(None if authority is None else ca_file, verify=verify)
        context.load_cert_chain(certificate_file, key_file, reject_passphrase)
    return context


def reject_passphrase() -> NoReturn:
    """Raise an error for an encrypted client key, so that OpenSSL does not ask for a passphrase on the terminal."""
    raise ValueError("the key is encrypted, which kubectl does not support either")
