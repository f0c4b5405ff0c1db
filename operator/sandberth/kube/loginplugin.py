"""Runs client-go credential plugins (`user.exec` in a kubeconfig), which cloud providers use for login.

Client certificates from plugins and interactive plugins are not supported.
Source: https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins
"""

import json
import os
import subprocess
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from sandberth.core.errors import SandberthError

_VERSIONS = ("client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1")
_TIMEOUT_SECONDS = 60.0
_EARLY_SECONDS = 60.0  # a token that is about to expire is renewed before it does
_SHOWN_OUTPUT = 500
_TOLD_OF_THE_CLUSTER = (
    "server",
    "tls-server-name",
    "insecure-skip-tls-verify",
    "certificate-authority-data",
    "proxy-url",
)


class LoginError(SandberthError):
    """The plugin returned no token."""


@dataclass(frozen=True, slots=True)
class LoginCommand:
    """The plugin's command and input."""

    argv: tuple[str, ...]
    environment: Mapping[str, str]
    api_version: str
    cluster: Mapping[str, Any] | None = None  # passed to the plugin if requested
    hint: str = ""

    @classmethod
    def from_kubeconfig(cls, spec: Mapping[str, Any], folder: Path, cluster: Mapping[str, Any]) -> "LoginCommand":
        """Return the command in `user.exec`. Raises LoginError for unsupported settings."""
        version = str(spec.get("apiVersion") or "")
        if version not in _VERSIONS:
            raise LoginError(f"exec.apiVersion is {version!r}; {' and '.join(_VERSIONS)} are supported")
        if spec.get("interactiveMode") == "Always":
            raise LoginError("exec.interactiveMode is Always, but interactive login is not supported")
        command = str(spec.get("command") or "")
        if not command:
            raise LoginError("exec.command is missing")
        if "/" in command:
            command = str(folder / command)  # an absolute one stays as it is
        wants_cluster = spec.get("provideClusterInfo")
        given = {str(each["name"]): str(each["value"]) for each in spec.get("env") or ()}
        return cls(
            (command, *map(str, spec.get("args") or ())),
            given,
            version,
            {key: cluster[key] for key in _TOLD_OF_THE_CLUSTER if key in cluster} if wants_cluster else None,
            str(spec.get("installHint") or "").strip(),
        )

    def run(self) -> tuple[str, float | None]:
        """Return a token and its expiry as Unix time, if any. Raises LoginError."""
        spec = {"interactive": False} | ({} if self.cluster is None else {"cluster": dict(self.cluster)})
        asked = json.dumps({"apiVersion": self.api_version, "kind": "ExecCredential", "spec": spec})
        try:
            done = subprocess.run(
                self.argv,
                env={**os.environ, **self.environment, "KUBERNETES_EXEC_INFO": asked},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                check=False,
                timeout=_TIMEOUT_SECONDS,
            )
        except OSError as error:
            raise LoginError(f"{self.argv[0]} cannot be run: {error.strerror}. {self.hint}".rstrip()) from error
        except subprocess.TimeoutExpired as error:
            raise LoginError(f"{self.argv[0]} gave no token within {_TIMEOUT_SECONDS:g} s") from error
        if done.returncode != 0:
            said = done.stderr.decode("utf-8", "replace").strip()[-_SHOWN_OUTPUT:]
            raise LoginError(f"{self.argv[0]} ended with exit code {done.returncode}: {said}")
        return self._read(done.stdout)

    def _read(self, content: bytes) -> tuple[str, float | None]:
        try:
            status = json.loads(content)["status"]
            expiration = status.get("expirationTimestamp")
            expires_at = None if expiration is None else datetime.fromisoformat(str(expiration)).timestamp()
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise LoginError(f"{self.argv[0]} printed no ExecCredential") from error
        token = status.get("token")
        if not isinstance(token, str) or not token:
            raise LoginError(f"{self.argv[0]} gave no token (certificates of plug-ins are not supported)")
        return token, expires_at


class LoginToken:
    """A plugin's token, renewed when it expires or is rejected."""

    def __init__(self, command: LoginCommand, clock: Callable[[], float] = time.time) -> None:
        self._command = command
        self._clock = clock
        self._token: str | None = None
        self._expires_at: float | None = None

    def token(self) -> str | None:
        """Return a token that is valid for at least a minute, unless the plugin issues shorter ones."""
        return self.reread() if self.takes_long() else self._token

    def takes_long(self) -> bool:
        """Return whether the token is missing or needs renewal."""
        expires_at = self._expires_at
        return self._token is None or (expires_at is not None and self._clock() >= expires_at - _EARLY_SECONDS)

    def reread(self) -> str | None:
        """Run the plugin and return a new token."""
        self._token, self._expires_at = self._command.run()
        return self._token
