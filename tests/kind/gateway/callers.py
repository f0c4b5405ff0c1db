"""Sandboxes, trials and samples that call the mock internet."""

import json
import shlex

from tests.kind.driver import IMAGE, SLEEPING
from tests.kind.framework_user import IMAGE as FRAMEWORKS_IMAGE
from tests.kind.harbor_user import PREBUILT
from tests.kind.pools import ready_pod
from tests.long.gvisor.node import UNDER_GVISOR

MODEL = "model.listed.test"
UNLISTED = "unlisted.test"
SIZE = {"cpu": "500m", "memory": "256Mi"} if UNDER_GVISOR else {"cpu": "200m", "memory": "128Mi"}
RESTRICTED = "pod-security.kubernetes.io/enforce=restricted"
# For each URL, this prints the answer or the name of the error.
_GET = """
import ssl, sys, urllib.request
for url in sys.argv[1:]:
    try:
        print(urllib.request.urlopen(url, timeout=30, context=ssl._create_unverified_context()).read().decode())
    except Exception as error:
        print(type(getattr(error, "reason", error)).__name__)
"""
NO_SUCH_NAME = "gaierror"


def get(*urls):
    return ["python3", "-c", _GET, *urls]


def answers(sandbox, *urls):
    return sandbox.exec(get(*urls), check=True).stdout.splitlines()


def start(client, hosts, image=IMAGE, command=SLEEPING, **fields):
    return client.create(image=image, command=command, allowed_hosts=hosts, **SIZE, **fields).wait(timeout=120)


def start_warm(cluster, client, hosts, image=IMAGE, **fields):
    pod = ready_pod(cluster, client.namespace, "OnClaim", image=image, network="Hosts", resources=SIZE)
    sandbox = start(client, hosts, image, preferred_node=pod["spec"]["nodeName"], **fields)
    assert sandbox.pod_name == pod["metadata"]["name"]
    return sandbox


def write_closed_task(harbor, name, *urls, **options):
    """Write a Harbor task without a network. Its solution stores what the URLs answer in /tmp/answer."""
    environment = f'{PREBUILT}\nnetwork_mode = "no-network"'
    harbor.write_task(name, solve=f"{shlex.join(get(*urls))} > /tmp/answer", environment=environment, **options)


def listed_evaluation(user, target, *urls):
    """Return Inspect's arguments for a sample that may reach MODEL, and answers with what the URLs do."""
    service = {"image": FRAMEWORKS_IMAGE, "command": "tail -f /dev/null", "cpus": 0.3, "mem_limit": "256m"}
    compose = {"services": {"default": service}, "x-inspect_k8s_sandbox": {"allow_domains": [MODEL]}}
    (user.folder / "compose.yaml").write_text(json.dumps(compose))
    (user.folder / "case.json").write_text(json.dumps({"command": shlex.join(get(*urls)), "target": target}))
    return ("eval", "task.py@from_file", "--sandbox", "sandberth")
