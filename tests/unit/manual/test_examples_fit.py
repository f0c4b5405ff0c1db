"""Tests that each example starts on the cluster of `make kind` on a small machine, beside what already runs there."""

import asyncio
import re

import pytest

from sandberth.kube.names import API_VERSION, SANDBOX_KIND, SANDBOXPOOL_KIND
from sandberth.lab.cluster.kind.configuration import MIN_NODE_SIZE
from tests.support.examples import FILES, PAGES, ROOT, name_of, objects_in
from tests.support.virtualcluster import a_spec, virtual_cluster
from tests.support.virtualtime import in_virtual_time

SAMPLES = ROOT / "manifests/examples/kind/samples.yaml"
# Each worker may have a replica of the operator, the reporter, the network plugin and a replica of CoreDNS.
SYSTEM_REQUESTS = {"cpu": "310m", "memory": "416Mi"}
NEED_SPECIAL_NODES = {
    "pool.yaml:agents",
    "sandboxes.md:gpu",
    "teams.md:first",
    "troubleshooting.md:picky",
    "tutorial.md:giant",
    "tutorial.md:load-$number",
    "untrusted-code.md:untrusted",
}
CPU_ARGUMENT = re.compile(r'(?:sandberth run .*--cpus? |[ (]cpu="?)(\d[\d.]*m?)')


def examples(kind):
    found = []
    for path in [*PAGES, *FILES]:
        for each in objects_in(path):
            if path == SAMPLES or each.get("apiVersion") != API_VERSION or each["kind"] != kind:
                continue
            name = f"{path.name}:{name_of(each)}"
            if name not in NEED_SPECIAL_NODES:
                found.append(pytest.param(each["spec"], id=name))
    return found


def sizes_in_commands():
    paths = [*PAGES, *ROOT.glob("docs/examples/**/*.py")]
    sizes = {cpu for path in paths for cpu in CPU_ARGUMENT.findall(path.read_text())}
    return [pytest.param(a_spec(cpu), id=f"cpu={cpu}") for cpu in sorted(sizes)]


def size_of(spec):
    """Return a spec without its references to what the virtual cluster lacks, such as volumes and network policies."""
    if "podTemplate" not in spec:
        return {"image": spec["image"], "resources": spec["resources"]}
    pod = spec["podTemplate"]["spec"]
    sized = {key: pod[key] for key in ("containers", "initContainers", "resources") if key in pod}
    return {"podTemplate": {"spec": sized}, "resources": spec.get("resources", {})}


async def make_kind(cluster):
    for name in ("worker", "worker2"):
        cluster.add_node(name, cpu=f"{MIN_NODE_SIZE.cpu_millicores}m", memory=str(MIN_NODE_SIZE.memory_bytes))
        cluster.add_other_pod(name, **SYSTEM_REQUESTS)
    await asyncio.sleep(1)
    for sample in objects_in(SAMPLES):
        cluster.submit("default", sample["metadata"]["name"], sample["spec"])
    await asyncio.sleep(10)


@pytest.mark.parametrize("spec", [*examples(SANDBOX_KIND), *sizes_in_commands()])
@in_virtual_time
async def test_example_sandbox_starts_on_two_cores(spec):
    async with virtual_cluster() as cluster:
        await make_kind(cluster)

        cluster.submit("default", "example", size_of(spec))
        await asyncio.sleep(10)

        assert "example" in cluster.running(), cluster.message_of("default", "example")


@pytest.mark.parametrize("spec", examples(SANDBOXPOOL_KIND))
@in_virtual_time
async def test_example_pool_fills_on_two_cores(spec):
    async with virtual_cluster() as cluster:
        await make_kind(cluster)

        cluster.add_pool("default", size_of(spec["template"]["spec"]), spec["ready"], spec.get("start", "AtOnce"))
        await asyncio.sleep(20)

        condition = cluster.pool_condition("default")
        assert condition["reason"] == "Full", condition["message"]
