"""Tests what commands and file calls guarantee: on Debian, on BusyBox, in a warm Pod, and without a shell."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from sandberth import Client, ExecTimeout, FileError, PermissionDenied, UserUnavailable
from tests.kind.busybox import BUSYBOX, WITHOUT_SHELL, load_busybox_images
from tests.kind.driver import IMAGE
from tests.kind.pools import SIZE, ready_pod
from tests.kind.programs import processes


@pytest.fixture(scope="session")
def busybox(cluster):
    load_busybox_images(cluster)


def check_arguments_and_input(sandbox):
    words = [f"{number}'é\n" * 10_000 for number in range(22)]
    assert sandbox.exec(["printf", "%s", *words]).stdout == "".join(words)
    assert sandbox.exec(["sh", "-c", "sleep 0.5; exit 3"], stdin=bytes(4_000_000), timeout=30).exit_code == 3
    result = sandbox.exec(["/bin/sh", "-c", "echo $PATH $PWD"], env={"PATH": "/nowhere"}, cwd="/tmp")
    assert result.stdout == "/nowhere /tmp\n"
    assert [sandbox.exec([program]).exit_code for program in ("nonesuch", "/etc/passwd")] == [127, 126]


def check_background_process(sandbox):
    server = "(until [ -e /tmp/go ]; do sleep 0.1; done; head -c 3000000 /dev/zero && touch /tmp/printed) & echo up"
    for stdin in (None, ""):
        assert sandbox.exec(["sh", "-c", server], stdin=stdin, timeout=30).stdout == "up\n"
        time.sleep(2.5)  # Wait until containerd has closed the finished exec's pipes, which takes up to two seconds.
        sandbox.exec(["sh", "-c", "touch /tmp/go; until rm /tmp/printed; do sleep 0.1; done; rm /tmp/go"], timeout=30)


def check_timeout(sandbox, user):
    script = f"(setsid env -i sleep 4321 &); su -s /bin/sh -c 'sleep 4321' {user} & echo begun; sleep 4321"
    with pytest.raises(ExecTimeout, match="was killed") as raised:
        sandbox.exec(["sh", "-c", script], timeout=3)
    assert (raised.value.stdout, raised.value.stderr) == ("begun\n", "")
    assert "sleep 4321" not in processes(sandbox)


def check_user(sandbox, user, uid):
    result = sandbox.exec(
        ["sh", "-c", 'id -u; cat; echo "$A" >/dev/stderr; exit 4'], user=user, env={"A": "b"}, stdin="in"
    )
    assert (result.exit_code, result.stdout, result.stderr) == (4, f"{uid}\nin", "b\n")
    sandbox.files.write("/tmp/own", "mine", mode=0o600, user=uid)
    assert sandbox.exec(["stat", "-c", "%u", "/tmp/own"]).stdout == f"{uid}\n"
    sandbox.files.write("/tmp/private/secret", "root's", mode=0o600)
    for mode in ("755", "700"):
        sandbox.exec(["chmod", mode, "/tmp/private"], check=True)
        with pytest.raises(PermissionDenied):
            sandbox.files.read("/tmp/private/secret", user=user)
        with pytest.raises(PermissionError):
            sandbox.files.write("/tmp/private/new", "", user=user)
    with pytest.raises(ExecTimeout, match="was killed"):
        sandbox.exec(["sleep", "4321"], user=user, timeout=0.5)


def check_copies(sandbox, folder):
    (folder / "source").mkdir()
    (folder / "source/file").write_bytes(bytes(range(256)) * 10_000)
    sandbox.files.upload(folder / "source", "/tmp/new/copy")
    sandbox.files.download("/tmp/new/copy", folder / "back")
    assert (folder / "back/file").read_bytes() == (folder / "source/file").read_bytes()
    assert [each.name for each in sandbox.files.list("/tmp/new/copy")] == ["file"]
    for kind, path in (
        (FileNotFoundError, "/tmp/none"),
        (IsADirectoryError, "/tmp"),
        (NotADirectoryError, "/tmp/own/x"),
    ):
        with pytest.raises(kind):
            sandbox.files.read(path)


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("image", "is_warm", "user", "uid"),
    [(IMAGE, False, "nobody", 65534), (BUSYBOX, False, "guest", 1000), (IMAGE, True, "nobody", 65534)],
    ids=["debian", "busybox", "warm"],
)
@pytest.mark.usefixtures("busybox")
def test_exec_and_file_copies_work_across_images_users_and_warm_or_cold_starts(
    cluster, client, tmp_path, *, image, is_warm, user, uid
):
    node = None
    if is_warm:
        pod = ready_pod(cluster, client.namespace, "OnClaim", image=image, runAs="AlwaysRoot")
        node = pod["spec"]["nodeName"]
    with client.open(image, run_as="AlwaysRoot", preferred_node=node, **SIZE) as sandbox:
        assert (sandbox.pod_name != sandbox.name) == is_warm
        check_arguments_and_input(sandbox)
        check_background_process(sandbox)
        check_timeout(sandbox, user)
        check_user(sandbox, user, uid)
        check_copies(sandbox, tmp_path)
        cluster.wait(lambda: processes(sandbox).count("sh -s") == 1, "only the wrapper of this command is left")


def test_exec_in_a_non_root_container_cannot_switch_to_another_user(client):
    with client.open(IMAGE, **SIZE) as sandbox:
        assert sandbox.exec(["id", "-un"], user="sandberth").stdout == "sandberth\n"
        with pytest.raises(UserUnavailable, match=r"runs as UID 65532.*runAs: AlwaysRoot"):
            sandbox.exec(["id"], user="root")


@pytest.mark.usefixtures("busybox")
def test_client_can_exec_but_cannot_read_files_if_the_image_has_no_shell(client):
    with client.open(WITHOUT_SHELL, command=["sleep", "600"], **SIZE) as sandbox:
        assert sandbox.exec(["cat"], stdin="in").stdout == "in"
        assert [sandbox.exec([program]).exit_code for program in ("false", "nonesuch")] == [1, 127]
        with pytest.raises(ExecTimeout, match="may still be running"):
            sandbox.exec(["sleep", "600"], timeout=1)
        with pytest.raises(FileError, match="files need sh"):
            sandbox.files.read("/etc/passwd")


def test_client_runs_at_most_ten_execs_at_a_time_and_queues_the_rest(cluster, namespace):
    script = "mkdir /tmp/running.$$; ls -d /tmp/running.* | wc -l; sleep 1; rmdir /tmp/running.$$"
    with (
        Client(kubeconfig=cluster.kind.kubeconfig, namespace=namespace) as client,
        client.open(IMAGE) as sandbox,
        ThreadPoolExecutor(50) as threads,
    ):
        results = list(
            threads.map(lambda _: client.get(sandbox.name).exec(["sh", "-c", script], check=True), range(50))
        )

    assert 1 < max(int(result.stdout) for result in results) <= 10
