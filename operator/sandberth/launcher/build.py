"""Compiles the launcher with `ziglang`, when the package or the image is built. It also runs as a script."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

_FOLDER = Path(__file__).resolve().parent
_TARGETS = {"amd64": "x86_64-linux-none", "arm64": "aarch64-linux-none"}
_C_FLAGS = ("-std=c23", "-ffreestanding", "-fno-stack-protector", "-Wall", "-Wextra", "-Werror")


def build(destination: Path = _FOLDER) -> None:
    """Write one executable for each architecture into a folder. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory() as cache:
        environment = os.environ | {"ZIG_GLOBAL_CACHE_DIR": cache, "ZIG_LOCAL_CACHE_DIR": cache}
        for architecture, target in _TARGETS.items():
            compiled = Path(cache) / architecture
            installed = destination / architecture
            argv = [sys.executable, "-m", "ziglang", "build-exe", "-target", target, "-mcpu=baseline", "-OReleaseSmall"]
            argv += ["-fstrip", "-fno-compiler-rt", f"-femit-bin={compiled}"]
            argv += ["-cflags", *_C_FLAGS, "--", str(_FOLDER / "launcher.c")]
            subprocess.run(argv, env=environment, check=True)
            # An editable install may be using the file while a wheel is built.
            if not installed.exists() or installed.read_bytes() != compiled.read_bytes():
                shutil.copy(compiled, installed)


if __name__ == "__main__":
    build()
