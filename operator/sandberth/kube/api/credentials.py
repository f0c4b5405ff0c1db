"""Loads one cluster and one user of a kubeconfig with the official client, `kubernetes.config`."""

from collections.abc import Mapping
from typing import Any, NamedTuple


class Credentials(NamedTuple):
    """The TLS settings and credentials for an API server. Certificates and the key are given as file names."""

    server_name: str | None
    verify: bool
    authority: str | None
    certificate: str | None
    key: str | None
    token: str | None


def load(cluster: Mapping[str, Any], user: Mapping[str, Any], folder: str) -> Credentials:
    """Return the credentials; inline data becomes files in `folder`. Raises ValueError or OSError."""
    from kubernetes import __version__  # noqa: PLC0415 - The import takes 20 MiB and 0.3 s.
    from kubernetes.client import Configuration  # noqa: PLC0415
    from kubernetes.config import ConfigException, load_kube_config_from_dict  # noqa: PLC0415

    document = {
        "contexts": [{"name": "chosen", "context": {"cluster": "chosen", "user": "chosen"}}],
        "clusters": [{"name": "chosen", "cluster": cluster}],
        "users": [{"name": "chosen", "user": user}],
    }
    loaded = Configuration()
    try:
        load_kube_config_from_dict(document, "chosen", loaded, temp_file_path=folder)  # type: ignore[no-untyped-call]
    except (ConfigException, TypeError) as error:
        raise ValueError(str(error)) from error
    token = loaded.api_key.get("BearerToken", "").removeprefix("Bearer ") or None
    # If `kubernetes.config` ever stores the token under another key, fail instead of sending anonymous requests.
    if user.get("token") and not token:
        raise ValueError(f"the package kubernetes {__version__} returned no token; install another version of it")
    files = loaded.ssl_ca_cert, loaded.cert_file, loaded.key_file
    return Credentials(loaded.tls_server_name, loaded.verify_ssl, *files, token)
