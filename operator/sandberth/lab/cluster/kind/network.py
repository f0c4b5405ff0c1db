"""Manages a kind cluster's Docker network, and the firewalls that can block its outgoing connections.

The firewall inside each node (node/fence) rejects connections from its Pods and programs. Nodes cannot change the
host's firewall, and it works with every node image. An open cluster has neither, so its nodes can pull images.
"""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from sandberth.lab.cluster.errors import ClusterError
from sandberth.lab.cluster.kind.docker import Docker, DockerError
from sandberth.lab.cluster.kind.nodeimage import is_official
from sandberth.lab.cluster.progress import Progress

_CHAIN = "DOCKER-USER"  # Docker evaluates this iptables chain before its own rules.
TEST_CLUSTERS = "kindtest"  # The name prefix of the clusters that `make test-kind` creates.
_MTU_OPTION = "com.docker.network.driver.mtu"
_FENCE_SCRIPT = Path(__file__).parent / "node" / "fence"
# containerd depends on the firewall's systemd unit, so no Pod of a restarted node runs without the firewall.
_FENCE_UNIT = """\
[Unit]
Description=Firewall that keeps this node from connecting outside its cluster
Before=containerd.service kubelet.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/bash /kind/fence

[Install]
RequiredBy=containerd.service
"""


def must_be_closed(name: str, image: str) -> bool:
    """Return whether a new cluster of this name and node image gets firewalls."""
    return name.startswith(TEST_CLUSTERS) or not is_official(image)


def fence_official_node(docker: Docker, node: str) -> None:
    """Enable the firewall in a node that runs kind's official image. The self-built image already includes it."""
    files = {"/kind/fence": _FENCE_SCRIPT.read_text(), "/etc/systemd/system/fence.service": _FENCE_UNIT}
    for path, content in files.items():
        docker.run("exec", "--interactive", node, "tee", path, text=content)
    docker.run("exec", node, "systemctl", "enable", "--now", "fence.service")


class ClusterNetwork:
    """The Docker bridge network of one kind cluster, with its firewall rule on the host."""

    def __init__(self, docker: Docker, cluster: str) -> None:
        self._docker = docker
        self.name = cluster
        # Name the Docker bridge, so that firewall rules can refer to it. Linux allows at most 15 characters.
        self.bridge = f"sb-{hashlib.sha256(cluster.encode()).hexdigest()[:10]}"

    def check(self) -> None:
        """Raise ClusterError if the firewall needs iptables and it is missing."""
        if os.geteuid() == 0:
            _iptables_program()

    def create(self) -> None:
        """Create the network if it is missing."""
        if self._docker.succeeds("network", "inspect", self.name):
            return
        options = ["--opt", f"com.docker.network.bridge.name={self.bridge}"]
        if mtu := self._default_mtu():
            options += ["--opt", f"{_MTU_OPTION}={mtu}"]
        self._docker.run("network", "create", "--driver=bridge", *options, self.name)

    def _default_mtu(self) -> str:
        """Return that of Docker's default network, or "". Others do not inherit it, and would stall behind a VPN."""
        template = '{{index .Options "' + _MTU_OPTION + '"}}'
        try:
            mtu = self._docker.run("network", "inspect", "bridge", "--format", template).strip()
        except DockerError:
            return ""
        return mtu if mtu.isdecimal() else ""

    def fence(self, progress: Progress) -> None:
        """Add the host's firewall rule if it is missing."""
        if os.geteuid() != 0:
            progress.say("without root there is no firewall on the host, only inside the nodes")
        elif not _has_chain():
            progress.say(f"Docker has no chain {_CHAIN} here, so there are only the firewalls inside the nodes")
        elif not self.is_fenced():
            _iptables("--insert", *self._rule())

    def remove(self) -> None:
        """Remove the firewall rule and the network if they exist."""
        while os.geteuid() == 0 and self.is_fenced():
            _iptables("--delete", *self._rule())
        if self._docker.succeeds("network", "inspect", self.name):
            # Docker keeps a network to which a container of the user, such as a registry, is connected.
            for container in self._docker.lines("ps", "--all", f"--filter=network={self.name}", "--format={{.ID}}"):
                self._docker.run("network", "disconnect", "--force", self.name, container)
            self._docker.run("network", "rm", self.name)

    def is_fenced(self) -> bool:
        """Return whether the host's firewall rejects the cluster's outgoing connections. This check needs root."""
        program = _iptables_program()
        done = subprocess.run([program, "--wait", "--check", *self._rule()], capture_output=True, check=False)
        return done.returncode == 0

    def _rule(self) -> list[str]:
        beyond = ["--in-interface", self.bridge, "!", "--out-interface", self.bridge]
        return [_CHAIN, *beyond, "--match", "conntrack", "--ctstate", "NEW", "--jump", "REJECT"]


def _has_chain() -> bool:
    """Return whether this host has the iptables chain DOCKER-USER. With Docker Desktop, it is in a separate VM."""
    argv = [_iptables_program(), "--wait", "--numeric", "--list", _CHAIN]
    return subprocess.run(argv, capture_output=True, check=False).returncode == 0


def _iptables(*arguments: str) -> None:
    argv = [_iptables_program(), "--wait", *arguments]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ClusterError(f"the firewall of the cluster cannot be set: {' '.join(done.stderr.split())}")


def _iptables_program() -> str:
    found = shutil.which("iptables", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is None:
        raise ClusterError("the firewall around a kind cluster needs iptables: apt-get install iptables")
    return found
