"""Tests the contents of Sandberth's container image."""

import re
from pathlib import Path

from sandberth.lab.cluster.kind.image import fill_context

ROOT = Path(__file__).parents[3]


def pins(file: str) -> dict[str, str]:
    return dict(re.findall(r"^([a-z0-9-]+)==(\S+)", (ROOT / file).read_text(), re.MULTILINE))


def hashes(file: str) -> dict[str, set[str]]:
    blocks = re.split(r"^(?=[a-z0-9-]+==)", (ROOT / file).read_text(), flags=re.MULTILINE)
    return {
        block.partition("=")[0]: set(re.findall(r"sha256:[0-9a-f]{64}", block)) for block in blocks if "==" in block
    }


def test_container_image_pins_the_same_package_versions_as_the_tests() -> None:
    image = pins("hack/pins/constraints-image.txt")
    everything = pins("hack/pins/constraints.txt")

    assert image
    assert image == {name: everything[name] for name in image}
    known = hashes("hack/pins/constraints.txt")
    assert all(found and found <= known[name] for name, found in hashes("hack/pins/constraints-image.txt").items())


def test_container_image_pins_every_project_dependency() -> None:
    project = (ROOT / "pyproject.toml").read_text()
    wanted = re.findall(
        r'^    "([A-Za-z-]+)>=', project.partition("\ndependencies = [")[2].partition("]")[0], re.MULTILINE
    )

    missing = {name.lower() for name in wanted} - set(pins("hack/pins/constraints-image.txt"))

    assert wanted
    assert missing == set()


def test_container_image_runs_as_non_root_and_its_last_stage_has_no_build_tools() -> None:
    final = (ROOT / "Dockerfile").read_text().rpartition("\nFROM ")[2]

    assert "USER 65532:65532" in final
    assert 'ENTRYPOINT ["sandberth"]' in final
    assert "org.opencontainers.image.title" in final
    assert not re.search(r"\b(pip|apt-get|gcc|index-url)\b", final)


def test_every_pip_step_of_the_offline_build_installs_from_the_downloaded_wheels(tmp_path):
    (tmp_path / "wheels").mkdir()

    fill_context(tmp_path / "context", tmp_path / "wheels")

    stages = (tmp_path / "context/Dockerfile").read_text().split("\nFROM ")
    with_pip = [stage for stage in stages if "pip install" in stage]
    assert with_pip
    assert all("PIP_NO_INDEX=1" in stage.partition("pip install")[0] for stage in with_pip)
    assert "wheels" not in stages[-1]
