import os
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("target", ["demo", "cluster", "kind", "test"])
def test_target_that_needs_linux_is_refused_on_macos_before_anything_is_installed(tmp_path, target):
    uname = tmp_path / "uname"
    uname.write_text("#!/bin/sh\necho Darwin\n")
    uname.chmod(0o755)
    command = ["make", "-C", ROOT, target, f"VENV={tmp_path / 'venv'}", "PYTHON=false"]
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}

    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    assert result.returncode != 0
    assert "sandberth simulate" in result.stderr
    assert "require-linux" in result.stderr.splitlines()[-1]
