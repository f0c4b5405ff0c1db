"""Tests that the manual's Python example of a batch creates the build that its manifest shows."""

from sandberth import Client
from tests.support.documents import FENCE
from tests.support.examples import ROOT, objects_in
from tests.unit.client.sandbox_server import sandbox_server

PAGE = ROOT / "docs/sizing.md"


def test_python_batch_has_the_size_of_the_build_and_survives_a_failed_one():
    [code] = [block["text"] for block in FENCE.finditer(PAGE.read_text()) if block["language"] == "python"]
    [manifest] = [each for each in objects_in(PAGE) if each["metadata"]["name"] == "build"]
    expected = {name: str(amount) for name, amount in manifest["spec"]["resources"].items()}
    failure = RuntimeError("the build has failed")

    def build(sandbox, commit):
        if commit == "broken":
            raise failure
        resources = server.sandboxes[sandbox.name]["spec"]["resources"]
        return {name: str(amount) for name, amount in resources.items()}

    with sandbox_server() as server, Client(access=server.access) as client:
        variables = {"client": client, "build": build, "commits": ["broken", "sound"], "image": "busybox"}
        exec(code, variables)

    assert variables["results"] == [failure, expected]
