"""Finds the API server and credentials in a kubeconfig or the pod's service account.

A kubeconfig is interpreted as kubectl does, and anything that kubectl rejects is rejected. Unsupported settings
(`auth-provider`, passwords, SOCKS) cause an error that names them; they are never ignored.

`kubeconfigfiles.py` reads and merges the files. The official client (`credentials.py`) loads certificates, keys and
the token. This module chooses among them, because the library's order differs from kubectl's, and reads a token file
again while the process runs. `loginplugin.py` runs `exec` programs: the library sets no time limit, and goes on
without credentials when one fails.
"""

import os
import re
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Protocol
from urllib.parse import SplitResult, quote, urlsplit

from sandberth.kube.api import credentials
from sandberth.kube.api.kubeconfigfiles import KubeconfigError as KubeconfigError  # noqa: PLC0414 - offered to callers
from sandberth.kube.api.kubeconfigfiles import MergedKubeconfig, NamedEntry
from sandberth.kube.api.loginplugin import LoginCommand, LoginError, LoginToken
from sandberth.kube.api.proxies import environment_proxy
from sandberth.kube.api.tls import client_context, private_folder, reject_passphrase
from sandberth.kube.documents import text_of

Headers = tuple[tuple[str, str], ...]  # Pairs, because a name may be repeated.
SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REREAD_SECONDS = 10.0
# Only one thread may load credentials at a time, because `kubernetes.config` shares its temporary files between
# threads.
_LOADING = threading.Lock()
_UNSUPPORTED = ("auth-provider", "username", "password")
_HEADER_NAME_SIGNS = "!#$&'*+^`|"  # Allowed in a header's name, besides what `quote` always keeps.
_NOT_IN_HEADERS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]")


class TokenSource(Protocol):
    """Supplies the bearer token for each request."""

    def token(self) -> str | None:
        """Return the bearer token to send, or None if requests need none."""

    def reread(self) -> str | None:
        """Return the current token after the server has rejected the previous one."""
        return self.token()

    def takes_long(self) -> bool:
        """Return whether the next `token` call runs a program."""
        return False


@dataclass(frozen=True, slots=True)
class StaticToken(TokenSource):
    value: str | None = field(default=None, repr=False)  # `repr=False` keeps the bearer token out of logs.

    def token(self) -> str | None:
        return self.value


class InlineToken(TokenSource):
    """A token that stands in the kubeconfig, where a login tool may replace it."""

    def __init__(self, value: str, merged: MergedKubeconfig, context_name: str, server: str) -> None:
        self._value = value
        self._merged = merged
        self._context_name = context_name
        self._server = server

    def token(self) -> str | None:
        return self._value

    def reread(self) -> str | None:
        """Return the token that the context has now, unless that is for another server."""
        with suppress(KubeconfigError):
            current = _access(self._merged.read_again(), self._context_name)
            if current.server == self._server and isinstance(current.tokens, InlineToken):
                self._value = current.tokens.token() or self._value
        return self._value


class TokenFile(TokenSource):
    """A token in a file that another process renews, such as the kubelet.

    The file is read again every ten seconds, because a projected token stays valid for minutes after renewal. While the
    file cannot be read, the last token is used, or `fallback` if there was none.
    """

    def __init__(self, path: Path, clock: Callable[[], float] = time.monotonic, *, fallback: str | None = None) -> None:
        self._path = path
        self._clock = clock
        self._token = fallback
        self._read_at: float | None = None

    def token(self) -> str | None:
        """Return the token, reading the file again if the last read was ten or more seconds ago."""
        if self._read_at is None or self._clock() - self._read_at >= _REREAD_SECONDS:
            return self.reread()
        return self._token

    def reread(self) -> str | None:
        """Return the token that the file holds now."""
        try:
            self._token = _token_in(self._path)
        except (OSError, ValueError) as error:
            if self._token is None:
                raise KubeconfigError(str(self._path), f"the token cannot be read: {error}") from error
        self._read_at = self._clock()
        return self._token


def _token_in(file: Path) -> str:
    token = text_of(file.read_bytes()).strip()
    if not token:
        raise ValueError("the file is empty")
    if not token.isprintable():
        raise ValueError("the file must hold the token alone, on one line")
    return token


@dataclass(frozen=True, slots=True)
class Login:
    """Everything that decides whom a request acts as. It needs these headers, on a connection made with this `tls`."""

    headers: Headers = field(default=(), repr=False)
    tls: ssl.SSLContext | None = None
    renew_at: float = inf  # Unix time.


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """The address, TLS settings and credentials for one API server. `tls` is None for plain HTTP.

    Requests must take their headers and TLS context from `login`, or they could act as somebody else.
    """

    server: str
    tls: ssl.SSLContext | None = None
    tokens: TokenSource = StaticToken()
    namespace: str = "default"
    server_hostname: str | None = None  # The name expected in the server's certificate, if not the URL's host.
    proxy: str | None = None
    impersonation: Headers = ()
    # The plugin behind `tokens`, if its client certificates and their TLS settings are meant for this server.
    plugin: LoginToken | None = None

    def login(self) -> Login:
        """Return the login for the next request. This runs a credential plugin if `tokens.takes_long()`."""
        return self._login_with(self.tokens.token())

    def renewed(self, rejected: Login) -> Login:
        """Return the login to try after a 401. It equals `rejected` if there is no other."""
        current = self.login()
        return current if current != rejected else self._login_with(self.tokens.reread())

    def _login_with(self, token: str | None) -> Login:
        headers = self.impersonation if token is None else (("Authorization", f"Bearer {token}"), *self.impersonation)
        if self.plugin is None:
            return Login(headers, self.tls)
        return Login(headers, self.plugin.tls or self.tls, self.plugin.renew_at)


def cluster_access(path: str | Path | None = None, *, context: str | None = None) -> ClusterAccess:
    """Return the cluster to use: `path`, else $KUBECONFIG, else ~/.kube/config, else the pod's service account.

    Several files in $KUBECONFIG are merged as by kubectl. Raises KubeconfigError, which names what was tried.
    """
    if path is not None:
        return _access(MergedKubeconfig([Path(path).expanduser()]), context)
    listed = os.environ.get("KUBECONFIG") or "~/.kube/config"
    candidates = [Path(os.path.expanduser(item)) for item in listed.split(os.pathsep) if item]  # noqa: PTH111 - pathlib needs a home folder.
    files = [candidate for candidate in candidates if not _is_absent(candidate)]
    merged = MergedKubeconfig(files)
    if not context and not merged.current_context() and (SERVICE_ACCOUNT / "token").is_file():
        return in_cluster(SERVICE_ACCOUNT)
    if not files:
        tried = ", ".join(map(str, candidates)) or "$KUBECONFIG"
        raise KubeconfigError(tried, f"no such kubeconfig, {_advice_without_kubeconfig(context)}")
    return _access(merged, context)


def _advice_without_kubeconfig(context: str | None) -> str:
    advice = "name one with --kubeconfig or $KUBECONFIG"
    if context:
        return f"so there is no context {context!r}; {advice}"
    if os.environ.get("KUBERNETES_SERVICE_HOST"):
        advice = "set automountServiceAccountToken: true in the Pod's spec, or name a kubeconfig with $KUBECONFIG"
    return f"and no service account token; {advice}"


def _is_absent(file: Path) -> bool:
    try:
        file.stat()
    except OSError as error:
        # Skipping an inaccessible kubeconfig could select another cluster. Reading it reports the actual error.
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def in_cluster(folder: Path = SERVICE_ACCOUNT, environ: Mapping[str, str] = os.environ) -> ClusterAccess:
    """Return the cluster that this pod runs in, as the pod's own service account."""
    host = environ.get("KUBERNETES_SERVICE_HOST")
    port = environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise KubeconfigError("KUBERNETES_SERVICE_HOST", "not set, so the API server's address is unknown")
    tokens = TokenFile(folder / "token")
    tokens.reread()
    try:
        context = client_context(folder / "ca.crt")
    except OSError as error:
        raise KubeconfigError(str(folder / "ca.crt"), f"the certificate cannot be used: {error}") from error
    host = f"[{host}]" if ":" in host else host
    return ClusterAccess(f"https://{host}:{port}", context, tokens, _pod_namespace(folder, environ))


def _pod_namespace(folder: Path, environ: Mapping[str, str]) -> str:
    file = folder / "namespace"
    mounted = file.read_text(encoding="utf-8").strip() if file.is_file() else ""
    return environ.get("POD_NAMESPACE") or mounted or "default"


def _default_namespace() -> str:
    """Return the namespace for a context that names none. Inside a pod, kubectl takes that of the pod."""
    if os.environ.get("KUBERNETES_SERVICE_HOST") and (SERVICE_ACCOUNT / "token").is_file():
        return _pod_namespace(SERVICE_ACCOUNT, os.environ)
    return "default"


def _access(merged: MergedKubeconfig, context_name: str | None) -> ClusterAccess:
    # 1. Find the cluster and the user that the kubeconfig context names.
    context_name = context_name or merged.current_context()
    if not context_name:
        raise merged.error("has no current-context; set one with `kubectl config use-context`")
    context = merged.entry("context", context_name)
    cluster = merged.entry("cluster", context.get("cluster") or "")
    user = NamedEntry(context.file, "user", "", {})
    if context.get("user"):
        user = merged.entry("user", context.get("user"))
    namespace = context.get("namespace") or _default_namespace()

    # 2. Reject invalid or unsupported settings of the kubeconfig's cluster and user, even those that would not be used.
    server = _server(cluster)
    proxy = _proxy(cluster, server)
    _reject_unsupported(user)
    authority = _file_or_data(cluster, "certificate-authority")
    certificate = _client_certificate(user)
    command = _login_command(user, cluster)
    impersonation = _impersonation(user)

    # 3. Like kubectl, send no credentials to an http:// server, because anybody on the network could read them.
    if server.startswith("http://"):
        return ClusterAccess(server, namespace=namespace, proxy=proxy, impersonation=impersonation)

    # 4. Load the TLS certificates and the bearer token that the kubeconfig gives for the cluster and the user.
    tls, loaded, trusted = _load(cluster, user, {"server": server, **authority}, certificate)

    # 5. Prefer the kubeconfig's `tokenFile` to its `token`. Run a credential plugin only without other credentials.
    tokens: TokenSource = StaticToken()
    plugin = None
    if user.get("tokenFile"):
        tokens = TokenFile(user.path(user.get("tokenFile")), fallback=loaded.token)
        tokens.reread()
    elif loaded.token:
        tokens = InlineToken(loaded.token, merged, context_name, server)
    elif command and not certificate:
        tokens = plugin = LoginToken(command, authority=trusted, verify=loaded.verify)
    return ClusterAccess(server, tls, tokens, namespace, loaded.server_name, proxy, impersonation, plugin)


def _http_url(text: str) -> SplitResult:
    """Return the parts of a URL. Raises ValueError, which never shows the URL because it may hold a password."""
    if not text.lower().startswith(("http://", "https://")):
        raise ValueError("it must start with https:// or http://")
    if " " in text or not text.isprintable():
        raise ValueError("it contains a space or an invisible character")
    try:
        url = urlsplit(text)
        is_valid = bool(url.hostname) and url.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError("its host or port is not valid")
    return url


def _server(cluster: NamedEntry) -> str:
    if not cluster.get("server"):
        raise cluster.error("has no server URL")
    try:
        url = _http_url(cluster.get("server"))
    except ValueError as error:
        raise cluster.error(f"has a wrong server URL: {error}") from error
    if "@" in url.netloc:
        raise cluster.error("has a server URL that holds a login; give the user a token instead")
    return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}"


def _proxy(cluster: NamedEntry, server: str) -> str | None:
    proxy: str | None = cluster.get("proxy-url") or environment_proxy(server)
    if proxy is None:
        return None
    source = f"proxy-url of cluster {cluster.name!r}" if cluster.get("proxy-url") else "$HTTPS_PROXY or $HTTP_PROXY"
    if proxy.lower().startswith("socks") and "://" in proxy:
        fix = "use an http:// or https:// proxy, or `kubectl proxy`"
        raise KubeconfigError(str(cluster.file), f"{source}: a {proxy.split('://')[0]} proxy is not supported; {fix}")
    try:
        _http_url(proxy)
    except ValueError as error:
        raise KubeconfigError(str(cluster.file), f"{source}: {error}") from error
    return proxy


def _reject_unsupported(user: NamedEntry) -> None:
    for key in _UNSUPPORTED:
        if key in user.fields:
            raise user.error(
                f"logs in with {key!r}, which is not supported; "
                "give it a token (`kubectl create token`), a tokenFile or a client certificate instead"
            )


def _impersonation(user: NamedEntry) -> Headers:
    """Return the headers that make the API server treat a request as that of the user in `as`."""
    name, uid, groups, extra = (user.get(key) for key in ("as", "as-uid", "as-groups", "as-user-extra"))
    if not (name or uid or groups or extra):
        return ()
    # The API server would read a blank name as none, and grant the rights of the real user.
    if not (name or "").strip():
        raise user.error("impersonates without naming a user; set 'as', which as-uid, as-groups and as-user-extra need")
    headers = [("Impersonate-User", name), *([("Impersonate-Uid", uid)] if uid else [])]
    headers += (("Impersonate-Group", group) for group in groups or ())
    for key, values in (extra or {}).items():
        # The API server ignores the case, and aiohttp would keep only one of two names that differ in nothing else.
        escaped = quote(key, safe=_HEADER_NAME_SIGNS, errors="replace").lower()
        headers += ((f"Impersonate-Extra-{escaped}", value) for value in values)
    if any(_NOT_IN_HEADERS.search(value) for _, value in headers):
        raise user.error("has a line break or a control character in as, as-uid, as-groups or as-user-extra; remove it")
    return tuple(headers)


def _file_or_data(entry: NamedEntry, field: str) -> dict[str, str]:
    """Return a kubeconfig setting such as `client-key` (as an absolute path) or its inline form `client-key-data`."""
    name = entry.get(field)
    data = entry.get(f"{field}-data")
    if name and data:
        raise entry.error(f"has both {field} and {field}-data; remove one")
    if not name:
        return {f"{field}-data": data} if data else {}
    try:
        return {field: str(entry.path(name).resolve(strict=True))}
    except (OSError, ValueError, RuntimeError) as error:  # `Path.resolve` raises RuntimeError for a symlink loop.
        raise entry.error(f"has a {field} that cannot be read: {error}") from error


def _client_certificate(user: NamedEntry) -> dict[str, str]:
    """Return the client certificate and key fields. Like kubectl, ignore a lone key if there are other credentials."""
    if certificate := _file_or_data(user, "client-certificate"):
        if key := _file_or_data(user, "client-key"):
            return certificate | key
        raise user.error("has a client certificate without a key; add client-key or client-key-data")
    given = user.fields.keys()
    if given & {"client-key", "client-key-data"} and not given & {"token", "tokenFile", "exec"}:
        raise user.error("has a client key without a certificate; add client-certificate or client-certificate-data")
    return {}


def _login_command(user: NamedEntry, cluster: NamedEntry) -> LoginCommand | None:
    try:
        return LoginCommand.from_kubeconfig(user, cluster) if "exec" in user.fields else None
    except LoginError as error:
        raise KubeconfigError(str(user.file), f"user {user.name!r}: {error}") from error


def _load(
    cluster: NamedEntry, user: NamedEntry, server: Mapping[str, str], certificate: Mapping[str, str]
) -> tuple[ssl.SSLContext, credentials.Credentials, bytes | None]:
    """Return the TLS context, the official client's result, whose temporary files are gone, and the CA's content."""
    is_insecure = "insecure-skip-tls-verify" in cluster.fields
    if is_insecure and cluster.fields.keys() & {"certificate-authority", "certificate-authority-data"}:
        raise cluster.error("has both a certificate-authority and insecure-skip-tls-verify; remove one")
    token = {"token": user.get("token")} if user.get("token") else {}
    if not token.get("token", "").isprintable():
        raise user.error("has a token with a line break or an invisible character; write it on one line")
    checks = {key: cluster.get(key) for key in ("insecure-skip-tls-verify", "tls-server-name") if cluster.get(key)}
    with _LOADING, private_folder() as folder:
        try:
            loaded = credentials.load({**server, **checks}, {**certificate, **token}, folder)
        except (OSError, ValueError) as error:
            raise user.error(f"of cluster {cluster.name!r} cannot be loaded: {error}") from error
        try:
            tls = client_context(loaded.authority, verify=loaded.verify)
            trusted = Path(loaded.authority).read_bytes() if loaded.authority else None
        except OSError as error:
            raise cluster.error(f"has a certificate-authority that cannot be used: {error}") from error
        try:
            if loaded.certificate:
                tls.load_cert_chain(loaded.certificate, loaded.key, reject_passphrase)
        except (OSError, ValueError) as error:
            raise user.error(f"has a client-certificate or client-key that cannot be used: {error}") from error
    return tls, loaded, trusted
