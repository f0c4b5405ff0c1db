"""The build hook that compiles the launcher for a wheel or an editable install."""

import runpy
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_FOLDER = "operator/sandberth/launcher"


class LauncherHook(BuildHookInterface):
    """The executables run on the nodes of a cluster, so the wheel is still for any platform."""

    def initialize(self, _version: str, build_data: dict[str, Any]) -> None:
        """Compile the executables, and include them although git ignores them."""
        runpy.run_path(f"{self.root}/{_FOLDER}/build.py", run_name="__main__")
        build_data["artifacts"] += [f"/{_FOLDER}/amd64", f"/{_FOLDER}/arm64"]
