"""Self-signed certificates, like those that a kubelet creates for itself."""

import datetime as dt
import ipaddress
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


class Pair(NamedTuple):
    """A certificate and its key, as PEM files."""

    certificate: Path
    key: Path


def signed_by_a_ca(folder, name, *, expired=False):
    """Write a certificate followed by its CA, as in kubelet.crt, and the CA alone. Neither has key identifiers."""
    (folder / "ca").mkdir()
    ca = self_signed(folder / "ca", "ca")
    key = serialization.load_pem_private_key(ca.key.read_bytes(), None)
    own_key = ec.generate_private_key(ec.SECP256R1())
    end = dt.datetime.now(dt.UTC) + dt.timedelta(days=-1 if expired else 1)
    certificate = (
        x509.CertificateBuilder(
            x509.load_pem_x509_certificate(ca.certificate.read_bytes()).subject,
            x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]),
            own_key.public_key(),
            2,
        )
        .not_valid_before(end - dt.timedelta(days=365))
        .not_valid_after(end)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pair = _written(folder, certificate, own_key)
    pair.certificate.write_bytes(pair.certificate.read_bytes() + ca.certificate.read_bytes())
    return pair, ca.certificate


def self_signed(folder: Path, name: str, *addresses: str) -> Pair:
    """Write a certificate for this DNS name and these IP addresses, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    alternatives = [x509.DNSName(name), *(x509.IPAddress(ipaddress.ip_address(address)) for address in addresses)]
    now = dt.datetime.now(dt.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(hours=1))
        .not_valid_after(now + dt.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, hashes.SHA256())
    )
    return _written(folder, certificate, key)


def _written(folder, certificate, key):
    pair = Pair(folder / "tls.crt", folder / "tls.key")
    pair.certificate.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    pair.key.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return pair
