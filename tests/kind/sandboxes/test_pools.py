"""Tests that a Sandbox behaves the same in a pre-started Pod from a pool (warm) as in a new Pod (cold)."""

import time
from contextlib import closing, suppress

import pytest

from sandberth import ExecTimeout, SandboxEnded
from sandberth.client.expansion import Escaped
from tests.kind.driver import GREETING, IMAGE
from tests.kind.pools import SIZE, ready_pod
from tests.kind.resources import condition_of
from tests.long.gvisor.node import UNDER_GVISOR

TOKEN = {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "token", "key": "value"}}}
COLD = {"other": "label"}


def warm_and_cold(client, pod, until="running", **fields):
    warm = client.create(labels={"job": "7"}, preferred_node=pod["spec"]["nodeName"], **SIZE, **fields)
    cold = client.create(labels=COLD, **SIZE, **fields)
    assert [sandbox.wait(until, timeout=90).status.placement.pool for sandbox in (warm, cold)] == ["pool", None]
    return warm, cold


def without_host_name(text):
    return sorted(line for line in text.splitlines() if not line.startswith("HOSTNAME="))


@pytest.mark.smoke
@pytest.mark.parametrize("any_variables", [True, False])
def test_program_and_exec_see_the_same_environment_variables_after_warm_and_cold_starts(
    cluster, namespace, client, any_variables
):
    cluster.kubectl("create", "secret", "generic", "token", "--from-literal=value=a$$b", "--namespace", namespace)
    env = [TOKEN, {"name": "URL", "value": "é:$(TOKEN)"}, {"name": "PYTHONPATH", "value": "$(PYTHONPATH):/more"}]
    pool_env = [TOKEN] if any_variables else env
    pod = ready_pod(cluster, namespace, "OnClaim", any_variables=any_variables, image=IMAGE, env=pool_env)
    script = "trap 'exit 7' TERM; printf '%s\\n' $$$$ \"$@\"; env; grep SigBlk /proc/self/status; sleep 600 & wait"
    args = ["sh", "$(URL)", "$$(URL) $$$(TOKEN) $(a$$b) $($$ $", "$(HOME) $(KUBERNETES_SERVICE_HOST)"]
    as_in_a_manifest = {"command": ["sh", "-c", Escaped(script)], "args": [Escaped(word) for word in args]}

    warm, cold = warm_and_cold(client, pod, image=IMAGE, env=env, **as_in_a_manifest)

    assert without_host_name(warm.exec(["env"], check=True).stdout) == without_host_name(cold.exec(["env"]).stdout)
    assert warm.exec(["printenv", "URL"], env={"URL": "$(TOKEN)"}).stdout == "$(TOKEN)\n"
    assert warm.exec(["nonesuch"]) == cold.exec(["nonesuch"])
    with pytest.raises(ExecTimeout, match="was killed"):
        warm.exec(["sleep", "600"], timeout=0.5)
    assert warm.pod_name == pod["metadata"]["name"]
    assert cluster.get("Pod", warm.pod_name, namespace)["metadata"]["labels"]["job"] == "7"
    with suppress(SandboxEnded):
        warm.exec(["sh", "-c", "kill 1"])
    assert "exit code 7" in condition_of(warm.wait("finished", timeout=60).manifest, "Finished")["message"]
    assert list(warm.logs(follow=True))[:2] == ["1", "é:a$$b"]
    assert without_host_name(warm.logs()) == without_host_name(cold.logs())


def test_text_reaches_the_program_and_a_terminal_unchanged_after_warm_and_cold_starts(cluster, namespace, client):
    pod = ready_pod(cluster, namespace, "OnClaim", any_variables=True, image=IMAGE)
    text = "pa$$word $(HOME) $(KEY) $$(KEY) $"
    env = {"KEY": "made-up", "TEXT": text, "PRICE": "costs $€4"}
    command = ["sh", "-c", 'printf "%s|%s|%s\\n" "$0" "$TEXT" "$PRICE"; exec sleep 600']

    for sandbox in warm_and_cold(client, pod, image=IMAGE, command=command, args=[text], env=env):
        with closing(sandbox.logs(follow=True)) as lines:
            assert next(lines) == f"{text}|{text}|costs $€4"
        show = ["sh", "-c", 'test -t 1 && printf "%s|%s" "$0" "$SECRET"', text]
        with sandbox.process(show, env={"SECRET": text}, tty=True) as process:
            assert b"".join(chunk.data for chunk in process).decode() == f"{text}|{text}"


def test_missing_command_fails_the_same_way_in_warm_and_cold_starts(cluster, namespace, client):
    pod = ready_pod(cluster, namespace, "OnClaim", image=IMAGE, runAs="NonRoot")

    for sandbox in warm_and_cold(client, pod, "finished", image=IMAGE, command=["nonesuch"], run_as="NonRoot"):
        ended = cluster.get("Pod", sandbox.pod_name, namespace)["status"]["containerStatuses"][0]["state"]["terminated"]
        assert (sandbox.phase, ended["exitCode"]) == ("Failed", 128)
        if UNDER_GVISOR and not sandbox.status.placement.pool:  # gVisor has its own wording, and also logs it.
            assert 'error finding executable "nonesuch"' in ended["message"]
        else:
            assert 'exec: "nonesuch": executable file not found in $PATH' in ended["message"]
            assert sandbox.logs() == ""


@pytest.mark.skipif(UNDER_GVISOR, reason="The node cannot see the processes inside gVisor")
def test_launcher_that_waits_in_a_warm_pod_needs_no_shell_or_privileges_and_uses_few_resources(
    cluster, namespace, client
):
    cluster.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
    images = cluster.get("Node", cluster.workers[0])["status"]["images"]
    pause = next(name for image in images for name in image["names"] if "/pause:" in name)
    context = {"runAsNonRoot": True, "runAsUser": 12345, "readOnlyRootFilesystem": True}
    container = {"name": "main", "image": pause, "securityContext": context}
    pod = ready_pod(
        cluster, namespace, "OnClaim", any_variables=True, podTemplate={"spec": {"containers": [container]}}
    )
    identity = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]

    def read(file):
        script = f"cat $(dirname $(grep -l {identity} /proc/[0-9]*/cgroup))/{file}"
        return cluster.on_node(pod["spec"]["nodeName"], "sh", "-c", script).stdout.split()

    began = time.monotonic()
    before_ns = int(read("schedstat")[0])
    time.sleep(4)
    cores = (int(read("schedstat")[0]) - before_ns) / 1e9 / (time.monotonic() - began)
    status = read("status")
    assert 0 < cores < 0.001
    assert int(status[status.index("VmHWM:") + 1]) < 2048

    # `pause` is in /usr/local/bin in the image that Sandberth builds, and in / in the official one.
    program = {"command": ["pause"], "env": [{"name": "PATH", "value": "/usr/local/bin:/"}]}
    warm, cold = warm_and_cold(client, pod, template={"containers": [container | program]})
    for sandbox in (warm, cold):
        result = sandbox.exec(["sh"])
        assert result.exit_code == 127
        assert 'exec: "sh": executable file not found in $PATH' in result.stderr
    assert read("comm") == ["pause"]


def test_deleting_an_unused_warm_pod_does_not_wait_for_its_grace_period(cluster, namespace):
    name = ready_pod(cluster, namespace, "OnClaim", image=IMAGE)["metadata"]["name"]

    cluster.kubectl("delete", "pod", name, "--namespace", namespace, "--grace-period=600", "--timeout=60s")


def test_warm_pod_runs_its_program_before_a_sandbox_takes_the_pod_if_the_pool_is_set_to_start_at_once(
    cluster, namespace, client
):
    pod = ready_pod(cluster, namespace, "AtOnce", image=IMAGE, command=list(GREETING))
    name = pod["metadata"]["name"]
    cluster.wait(lambda: cluster.logs(name, namespace) == "hello\n", "the warm Pod runs its program")

    with client.sandbox(image=IMAGE, command=GREETING, preferred_node=pod["spec"]["nodeName"], **SIZE) as sandbox:
        assert sandbox.exec(["printenv", "HOSTNAME"]).stdout == f"{name}\n"
        assert sandbox.logs() == "hello\n"


@pytest.mark.parametrize(("env", "home"), [({}, "/home/sandberth"), ({"HOME": "/tmp"}, "/tmp")])
def test_non_root_sandbox_has_the_same_writable_home_in_warm_and_cold_starts(cluster, namespace, client, env, home):
    pod = ready_pod(cluster, namespace, "OnClaim", any_variables=True, image=IMAGE, runAs="NonRoot")
    command = ["sh", "-c", "touch ~/file && echo ~ $0", Escaped("$(HOME)")]

    for sandbox in warm_and_cold(client, pod, "finished", image=IMAGE, command=command, env=env, run_as="NonRoot"):
        assert (sandbox.phase, sandbox.logs()) == ("Succeeded", f"{home} {home}\n")
