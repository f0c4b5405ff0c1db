"""Lets the nodes of a kind cluster pull from a registry that runs in a container on the cluster's network.

Docker pushes to it as localhost:PORT, which needs no TLS. On a node, localhost is the node itself, so containerd is
told the container's name. It reads that setting at each pull.
"""

from collections.abc import Iterable

from sandberth.lab.cluster.kind.docker import Docker

HOSTS_FOLDER = "/etc/containerd/certs.d"


def route_registry(
    docker: Docker, nodes: Iterable[str], address: str = "localhost:5001", container: str = "sandberth-registry"
) -> None:
    """Make the nodes pull the images of `address` from port 5000 of a container, which need not exist yet."""
    script = 'mkdir -p "$0" && cat > "$0/hosts.toml"'
    hosts = f'server = "http://{container}:5000"\n'
    for node in nodes:
        docker.run("exec", "--interactive", node, "sh", "-c", script, f"{HOSTS_FOLDER}/{address}", text=hosts)
