"""Runs client-go credential plugins (`user.exec` in a kubeconfig), which cloud providers use for login.

A plugin's error output is shown as it arrives, because it may ask the user to open a page and enter a code.
Source: https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins
"""

import base64
import codecs
import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from math import inf
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.api.kubeconfigfiles import NamedEntry
from sandberth.kube.api.tls import presenting_context

_V1 = "client.authentication.k8s.io/v1"
_V1BETA1 = "client.authentication.k8s.io/v1beta1"
_MODES = ("Never", "IfAvailable", "Always")
_EXTENSION = "client.authentication.k8s.io/exec"
# The time limit for a credential plugin. It is long, because a person may have to log in with a browser.
_TIMEOUT_SECONDS = 300.0
_EARLY_SECONDS = 60.0  # Renew credentials this long before they expire.
_RETRY_SECONDS = 5.0  # After a failed renewal, valid credentials are used for this long before the next try.
_SHOWN_OUTPUT = 500
_STDIN = 0
_STDERR = 2
_CREDENTIAL_FIELDS = ("token", "clientCertificateData", "clientKeyData")
_CLUSTER_FIELDS_FOR_PLUGIN = (
    "server",
    "tls-server-name",
    "insecure-skip-tls-verify",
    "certificate-authority-data",
    "proxy-url",
    "disable-compression",
)


class LoginError(SandberthError):
    """A credential plugin is misconfigured or returned no usable credentials."""


@dataclass(frozen=True, slots=True)
class Issued:
    """What a credential plugin returned: a token, a client certificate and its key as PEM text, or both."""

    token: str | None = field(repr=False)
    key_pair: tuple[str, str] | None = field(default=None, repr=False)
    expires_at: float = inf  # Unix time.


@dataclass(frozen=True, slots=True)
class LoginCommand:
    """The command line, environment and input of a credential plugin."""

    argv: tuple[str, ...]
    environment: Mapping[str, str] = field(repr=False)
    api_version: str
    interactive_mode: str
    cluster: Mapping[str, Any] | None = None  # Cluster details for the plugin, if `provideClusterInfo` is set.
    hint: str = ""

    @classmethod
    def from_kubeconfig(cls, user: NamedEntry, cluster: NamedEntry) -> LoginCommand:
        """Return the command in `user.exec`. Raises LoginError for wrong or unsupported settings."""
        spec = user.get("exec")
        version = spec.get("apiVersion", "")
        command = spec.get("command")
        if not command:
            raise LoginError("exec.command is missing")
        if version not in {_V1, _V1BETA1}:
            raise LoginError(f"exec.apiVersion is {version!r}; {_V1} and {_V1BETA1} are supported")
        mode = spec.get("interactiveMode", "IfAvailable" if version == _V1BETA1 else None)
        if mode not in _MODES:
            raise LoginError(f"exec.interactiveMode must be set to one of {', '.join(_MODES)}")
        if not all("name" in each for each in spec.get("env", ())):
            raise LoginError("an item of exec.env has no name")
        return cls(
            (str(user.path(command)) if os.sep in command else command, *spec.get("args", ())),
            {each["name"]: each.get("value", "") for each in spec.get("env", ())},
            version,
            mode,
            _cluster_info(cluster) if spec.get("provideClusterInfo") else None,
            spec.get("installHint", "").strip(),
        )

    def run(self) -> Issued:
        """Run the plugin and return its credentials. Raises LoginError."""
        name = self.argv[0]
        is_interactive = self.interactive_mode != "Never" and os.isatty(_STDIN)
        if self.interactive_mode == "Always" and not is_interactive:
            raise LoginError(f"{name} has interactiveMode: Always, but the standard input is not a terminal")
        # Like kubectl, look for the plugin in this process's PATH, even if the kubeconfig's exec.env sets another. On
        # Windows, `shutil.which` also tries extensions such as .cmd.
        program = shutil.which(name)
        if program is None:
            raise LoginError(f"{name} cannot be run: it was not found, or is not executable. {self.hint}".rstrip())
        spec = {"interactive": is_interactive} | ({} if self.cluster is None else {"cluster": dict(self.cluster)})
        exec_info = json.dumps({"apiVersion": self.api_version, "kind": "ExecCredential", "spec": spec})
        try:
            with _shown_error_output() as (stderr, stderr_tail):
                done = subprocess.run(
                    (program, *self.argv[1:]),
                    env={**os.environ, **self.environment, "KUBERNETES_EXEC_INFO": exec_info},
                    stdin=None if is_interactive else subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=stderr,
                    check=False,
                    timeout=_TIMEOUT_SECONDS,
                )
        except (OSError, ValueError) as error:
            raise LoginError(f"{name} cannot be run: {error}") from error
        except subprocess.TimeoutExpired as error:
            raise LoginError(f"{name} gave no credentials within {_TIMEOUT_SECONDS:g} s") from error
        if done.returncode != 0:
            details = stderr_tail.decode("utf-8", "replace").strip()
            raise LoginError(f"{name} ended with exit code {done.returncode}: {details}".removesuffix(": "))
        return self._read(done.stdout)

    def _read(self, content: bytes) -> Issued:
        name = self.argv[0]
        try:
            credential = json.loads(content)
            status = credential["status"]
            expiration = status.get("expirationTimestamp")
            expires_at = inf if expiration is None else datetime.fromisoformat(str(expiration)).timestamp()
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise LoginError(f"{name} printed no ExecCredential") from error
        if (credential.get("apiVersion"), credential.get("kind")) != (self.api_version, "ExecCredential"):
            raise LoginError(f"{name} printed no ExecCredential of {self.api_version}, which exec.apiVersion asks for")
        token, certificate, key = (status.get(each) or "" for each in _CREDENTIAL_FIELDS)
        if not all(isinstance(each, str) for each in (token, certificate, key)):
            raise LoginError(f"{name} printed no ExecCredential: {', '.join(_CREDENTIAL_FIELDS)} must be text")
        if bool(certificate) != bool(key):
            raise LoginError(f"{name} gave only one of a client certificate and its key; both are needed")
        if not token and not certificate:
            raise LoginError(f"{name} gave no token and no client certificate")
        if not token.isprintable():
            raise LoginError(f"{name} gave a token with a line break or an invisible character")
        return Issued(token or None, (certificate, key) if certificate else None, expires_at)


def _cluster_info(cluster: NamedEntry) -> dict[str, Any]:
    """Return the cluster details that a credential plugin receives if `provideClusterInfo` is set."""
    info = {key: cluster.get(key) for key in _CLUSTER_FIELDS_FOR_PLUGIN if key in cluster.fields}
    if name := cluster.get("certificate-authority"):
        try:
            info["certificate-authority-data"] = base64.b64encode(cluster.path(name).read_bytes()).decode()
        except OSError as error:
            raise LoginError(f"the certificate-authority for its plugin cannot be read: {error}") from error
    for each in cluster.get("extensions") or ():
        if each.get("name") == _EXTENSION:
            info["config"] = each.get("extension")
    return info


@contextmanager
def _shown_error_output() -> Iterator[tuple[int | None, bytearray]]:
    """Yield the descriptor for a plugin's error output, and a buffer that holds the end of it after the block.

    A terminal is passed on directly, because some plugins prompt only there. Other output is copied to `sys.stderr`,
    so that it also appears in a Jupyter notebook.
    """
    stderr_tail = bytearray()
    if os.isatty(_STDERR):
        yield None, stderr_tail
        return
    reading, writing = os.pipe()

    def copy() -> None:
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        with os.fdopen(reading, "rb", buffering=0) as pipe:
            while data := pipe.read(4096):
                stderr_tail[:] = (stderr_tail + data)[-_SHOWN_OUTPUT:]
                # Copying the credential plugin's error output fails if `sys.stderr` is closed or None.
                with suppress(OSError, ValueError, AttributeError):
                    sys.stderr.write(decoder.decode(data))
                    sys.stderr.flush()

    thread = threading.Thread(target=copy, name="sandberth-login-output", daemon=True)
    thread.start()
    try:
        yield writing, stderr_tail
    finally:
        os.close(writing)
        # Limit the wait, because a browser that the credential plugin has started may keep the stderr pipe open.
        thread.join(1.0)


class LoginToken:
    """A plugin's credentials, renewed when they expire or are rejected.

    If the plugin gave a client certificate, `tls` presents it, and checks the server as `authority` and `verify` say.
    Each new certificate gets a new context, by which connection pools know that their connections have the old one.
    """

    def __init__(
        self,
        command: LoginCommand,
        clock: Callable[[], float] = time.time,
        *,
        authority: bytes | None = None,
        verify: bool = True,
    ) -> None:
        self.tls: ssl.SSLContext | None = None
        self.renew_at = -inf  # Unix time.
        self._command = command
        self._clock = clock
        self._authority = authority
        self._verify = verify
        self._issued = Issued(None)
        # kopf and Sandberth's API client share the plugin. The lock keeps them from both prompting the user to log in.
        self._running = threading.Lock()

    def token(self) -> str | None:
        """Renew the credentials if they are due, and return their token, if they have one."""
        if self.takes_long():
            with self._running:
                if self.takes_long():
                    self._renew_or_keep_valid()
        return self._issued.token

    def takes_long(self) -> bool:
        """Return whether the credentials are missing or need renewal."""
        return self._clock() >= self.renew_at

    def reread(self) -> str | None:
        """Run the plugin, and return the token of its new credentials."""
        with self._running:
            self._renew()
        return self._issued.token

    def _renew_or_keep_valid(self) -> None:
        try:
            self._renew()
        except LoginError:
            now_s = self._clock()
            has_logged_in = self.renew_at != -inf
            if not has_logged_in or now_s >= self._issued.expires_at:
                raise
            self.renew_at = min(now_s + _RETRY_SECONDS, self._issued.expires_at)

    def _renew(self) -> None:
        issued = self._command.run()
        if issued.key_pair != self._issued.key_pair:
            self.tls = None if issued.key_pair is None else self._presenting(*issued.key_pair)
        self._issued = issued
        # Many plugins return cached credentials until those expire, so asking early again would only slow requests.
        early = issued.expires_at - _EARLY_SECONDS
        self.renew_at = early if self._clock() < early else issued.expires_at

    def _presenting(self, certificate: str, key: str) -> ssl.SSLContext:
        try:
            return presenting_context(self._authority, certificate, key, verify=self._verify)
        except (OSError, ValueError) as error:
            name = self._command.argv[0]
            raise LoginError(f"{name} gave a client certificate or key that cannot be used: {error}") from error
