"""Tests that common programs reach a listed host and no other, without any setting but the mock's certificate."""

import base64
import io
import re
import shlex
import subprocess
import sys
import tarfile
import zipfile

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.kind.debian import ensure_debian
from sandberth.lab.cluster.progress import Progress
from tests.kind.gateway.callers import RESTRICTED, SIZE, UNLISTED, start, start_warm
from tests.kind.gateway.world import PUBLIC_ADDRESS, WHERE, WORLD
from tests.support import aptrepository

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]

HOST = "packages.listed.test"
TRUST = dict.fromkeys(("CURL_CA_BUNDLE", "PIP_CERT", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS"), "/tmp/cert.pem")
# Each prints "hello" if it reaches the host $0.
PROGRAMS = {
    "curl": "curl -fsS --max-time 10 https://$0/",
    "curl without TLS": "curl -fsS --max-time 10 http://$0/",
    "pip": "pip install -q --retries=0 --timeout=10 --target=. -i https://$0/files/simple mock && cat mock.py",
    "git": "timeout 20 git clone -q https://$0/files/repository.git . && git log --format=%s",
    "node": "node -e 'fetch(process.argv[1]).then(answer => answer.text()).then(console.log)' https://$0/",
    "apt": f"sh -c {shlex.quote(aptrepository.DOWNLOAD)} http://$0/files/debian mock && cat mock_*.deb",
}
WHEEL = {
    "mock.py": "# hello",
    "mock-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: mock\nVersion: 1\n",
    "mock-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "mock-1.dist-info/RECORD": "",
}
REPOSITORY = """
git init -q work && git -C work -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m hello
git clone -q --bare --no-hardlinks work repository.git && git -C repository.git update-server-info
"""


@pytest.fixture(scope="module")
def image(cluster):
    packages = ("ca-certificates", "curl", "git", "nodejs", "python3", "python3-pip")
    name = ensure_debian(cluster.docker, "programs", packages, Progress(quiet=True))
    cluster.kind.load([name])
    return name


@pytest.fixture(scope="module")
def certificate(cluster, tmp_path_factory):
    """Give the mock packages and a git repository, and return its certificate."""
    folder = tmp_path_factory.mktemp("files")
    subprocess.run(["sh", "-ec", REPOSITORY], cwd=folder, check=True)
    (folder / "simple/mock").mkdir(parents=True)
    with zipfile.ZipFile(folder / "simple/mock/mock-1-py3-none-any.whl", "w") as wheel:
        for name, text in WHEEL.items():
            wheel.writestr(name, text)
    aptrepository.write_repository(folder / "debian", {"mock": b"hello"})
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        archive.add(folder, ".")
    unpack = ("sh", "-c", "base64 -d | tar -xzC /tmp/files")
    cluster.kubectl("exec", "--stdin", *WHERE, WORLD, "--", *unpack, text=base64.b64encode(packed.getvalue()).decode())
    return cluster.exec(WORLD, "cat", "/tmp/files/cert.pem", namespace=names.NAMESPACE)


@pytest.mark.parametrize("way", ["plain", "restricted", "warm"])
def test_programs_reach_a_listed_host_and_nothing_else(cluster, client, image, certificate, way):
    if way == "restricted":
        cluster.kubectl("label", "namespace", client.namespace, RESTRICTED)
    hosts = ["*.listed.test"]
    sandbox = start_warm(cluster, client, hosts, image) if way == "warm" else start(client, hosts, image)
    sandbox.files.write("/tmp/cert.pem", certificate)

    def outputs(host):
        commands = {name: ["sh", "-c", f"cd $(mktemp -d) && {script}", host] for name, script in PROGRAMS.items()}
        results = {name: sandbox.exec(command, env=TRUST, timeout=200) for name, command in commands.items()}
        return {name: "hello" if "hello" in done.stdout else done.stderr for name, done in results.items()}

    assert outputs(HOST) == dict.fromkeys(PROGRAMS, "hello")
    assert "hello" not in outputs(UNLISTED).values()
    # Neither the mock's address nor the gateway's helps a program that skips DNS.
    gateway = sandbox.exec(["getent", "hosts", HOST], check=True).stdout.split()[0]
    for host, address in ((HOST, PUBLIC_ADDRESS), (UNLISTED, gateway)):
        for scheme, port in (("http", 80), ("https", 443)):
            curl = ["curl", "-fk", "--max-time", "5", "--resolve", f"{host}:{port}:{address}", f"{scheme}://{host}/"]
            assert sandbox.exec(curl).exit_code, curl
    sandbox.set_allowed_hosts([UNLISTED])
    assert outputs(UNLISTED) == dict.fromkeys(PROGRAMS, "hello")


def test_run_with_the_wildcard_prints_options_with_which_the_task_passes(cluster, client, image, certificate):
    task = """
    echo "$0" >/tmp/cert.pem && cd "$(mktemp -d)"
    git clone -q https://git.listed.test/files/repository.git
    pip install -q --retries=0 --target=. -i https://index.listed.test/files/simple mock
    exec curl -fsSL 'https://first.listed.test/redirect?to=https://second.listed.test/'
    """
    options = [f"--kubeconfig={cluster.kind.kubeconfig}", f"--namespace={client.namespace}"]
    options += [f"--{name}={value}" for name, value in SIZE.items()]
    options += [f"--env={name}={value}" for name, value in TRUST.items()]

    def run(*hosts):
        command = [sys.executable, "-m", "sandberth", "run", *options, *hosts, image, "sh", "-ec", task, certificate]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)

    learning = run("--allow-host=*")
    assert learning.returncode == 0, learning.stderr
    learnt = re.search("the hosts that it used: (.*)", learning.stderr)[1].split()
    assert learnt[1::2] == [f"{name}.listed.test" for name in ("first", "git", "index", "second")]

    assert run(*learnt).returncode == 0
    without_last = run(*learnt[:-2])
    assert without_last.returncode != 0
    assert "second.listed.test is not in" in without_last.stderr
