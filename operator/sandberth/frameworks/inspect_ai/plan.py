"""What a task's configuration asks for: the Sandbox of a sample, and the steps that prepare it."""

from dataclasses import dataclass
from pathlib import Path

from sandberth.client import SandberthError, SandboxFields


class ConfigError(SandberthError):
    """A task's configuration cannot run on Sandberth. The message names the key and the alternative."""


@dataclass(frozen=True, slots=True)
class Build:
    """An image to build. Its paths are absolute, so that equal builds of different services compare equal."""

    context: Path
    dockerfile: Path
    args: tuple[tuple[str, str], ...] = ()
    target: str = ""
    platform: str = ""


@dataclass(frozen=True, slots=True)
class Image:
    """What is known about an image. None means unknown, and a `user` of "" means root."""

    reference: str
    user: str | None = None
    entrypoint: tuple[str, ...] | None = None
    command: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A command that must succeed before a sample starts. The check fails for good after `deadline_seconds`."""

    command: tuple[str, ...]
    pause_seconds: float
    timeout_seconds: float
    deadline_seconds: float


@dataclass(frozen=True, slots=True)
class Plan:
    """The Sandbox of one sample. `user` and `working_dir` apply to `program`, the health check and the task's calls."""

    fields: SandboxFields
    name: str = "default"
    """The name by which the task finds the Sandbox."""
    user: str | None = None
    working_dir: str | None = None
    program: tuple[str, ...] = ()
    """A command to start in the background."""
    health_check: HealthCheck | None = None
    warnings: tuple[str, ...] = ()
