"""Runs commands in a Sandbox and with `docker exec` in the same image, and compares the results."""

import subprocess
from contextlib import contextmanager
from zlib import crc32

import pytest

from sandberth.client import ExecTimeout
from tests.kind.busybox import BUSYBOX, load_busybox_images
from tests.kind.driver import IMAGE

IDIOMS = [
    "echo out; echo err >&2; exit 3",
    "printf 'no newline'",
    r"printf 'a\0b\036c'",
    "exec > >(tee /tmp/log) 2>&1; echo hello",
    "exec 2> >(sed s/^/E:/ >&2); echo oops >&2",
    "exec > >(sort); echo b; echo a",
    "exec > >(sleep 0.3; cat); seq 20000",
    "echo hello | tee /dev/stderr",
    "echo a >/dev/stdout; echo b >>/dev/stderr",
    "(sleep 0.3; echo late) & echo early",
    "setsid sh -c 'sleep 0.3; echo late' & echo early",
    "sleep 60 & echo started",
    "nohup sleep 60 >/dev/null 2>&1 & echo started",
    "(exit 5) & wait $!",
    "coproc cat; echo x >&${COPROC[1]}; read -u ${COPROC[0]} line; echo $line",
    "yes | head -n 2; echo ${PIPESTATUS[@]}",
    "set -eo pipefail; false | true; echo unreachable",
    "trap 'echo bye' EXIT; exit 7",
    "trap 'echo caught' INT; kill -INT $$",
    "trap 'echo caught' QUIT; kill -QUIT $$",
    "trap '' TERM; kill 0; echo alive",
    "kill -TERM $$",
    "kill -KILL $$",
    "trap -p",
    "timeout 0.1 sleep 5",
    "no-such-program",
    "/etc/passwd",
    "exec >&- 2>&-; sleep 0.1; exit 4",
    "cat; read line; echo $?",
    "for fd in 0 1 2; do test -t $fd; echo $?; done",
    "ls /proc/self/fd",
    "diff <(echo a) <(echo b)",
    "cat <<END\n$((6 * 7))\nEND",
    "exit 255",
]

# The matches exceed a pipe's buffer, so that any stored copy of them exists while the search still runs.
PREPARE = "mkdir -p /data /var/tmp && seq 20000 | sed 's/^/a-needle /' >/data/haystack"
# All of / but the kernel's files and the installed programs, which take long to read.
EVERYWHERE = "$(ls -A / | grep -vxE 'bin|dev|lib.*|opt|proc|product_.*|run|sbin|sys|usr' | sed 's,^,/,')"
NEW_FILES = "touch /data/mark; sleep 1.1; seq 30000; touch /data/new"  # BusyBox compares whole seconds.
# These run in order, as root.
SURROUNDINGS = [
    f"grep -r a-needle /data/haystack {EVERYWHERE} 2>/dev/null; true",
    "grep -ra a-needle /data /var/tmp /tmp",
    "cat /data/haystack; grep -ral '' /var/tmp /tmp",
    "cat /data/haystack >&2; find /data /var/tmp /tmp -type f -exec grep -l a-needle {} +",
    f"{NEW_FILES}; find / -xdev -type f -newer /data/mark",
    "seq 30000; find /var/tmp /tmp -mindepth 1",
    "ls -A /var/tmp /tmp; ls -d /.[a-z]* 2>/dev/null | grep -v dockerenv",
    "tar -cf - -C / var | tar -tf - | sort",
    "seq 30000; tar -cvf /data/archive -C /var tmp; wc -c </data/archive; rm /data/archive",
    "du -a /var | cut -f 2 | sort",
    'before=$(du -s /var /tmp); seq 100000; test "$(du -s /var /tmp)" = "$before"',
    "echo before; rm -rf /tmp/* /tmp/.[!.]* /var/tmp/* /var/tmp/.[!.]*; seq 30000; exit 3",
    "touch /tmp/own; find /tmp /var/tmp -mindepth 1 -print -exec rm -r {} +; echo after >&2",
    "echo before; rmdir /var/tmp /tmp; echo $?",
    "echo without temporary folders; mkdir -m 1777 /tmp /var/tmp",
    "setsid sleep 300 >/dev/null 2>&1 & echo $! >/data/pid",
    "grep -c sleep /proc/$(cat /data/pid)/comm && kill $(cat /data/pid)",
    "mkfifo /data/in /data/out; (sh -c 'read word </data/in; echo $word >/data/out' >/dev/null 2>&1 &)",
    "timeout 10 sh -c 'echo answer >/data/in; cat /data/out'",
    "timeout 1 sh -c 'echo partial; exec sleep 60'; echo $?",
    "wait; ls /proc/self/fd",
]
TIMEOUT_SECONDS = 2
TIMES_OUT = (
    "setsid sleep 300 >/dev/null 2>&1 & echo $! >/data/daemon; "
    "(setsid sleep 300 >/dev/null 2>&1 & echo $! >/data/orphan); "
    "echo $$ >/data/command; echo started; exec sleep 300"
)
SURVIVORS = "for name in daemon orphan command; do grep -qs sleep /proc/$(cat /data/$name)/cmdline && echo $name; done"
MODES = {"ordinary": False, "resumable": True}


@contextmanager
def docker_exec(cluster, image, *options):
    """Yield a function that runs a command in one new container."""

    def run(*command):
        words = [cluster.docker.program, "exec", container, *command]
        done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
        return summary(done.returncode, done.stdout, done.stderr)

    options = ("--detach", "--rm", "--init", "--network=none", "--entrypoint=sleep", *options)
    container = cluster.docker.run("run", *options, image, "300").strip()
    try:
        yield run
    finally:
        cluster.docker.run("rm", "--force", container)


def sandbox_exec(sandbox, *command, resumable):
    done = sandbox.exec(command, resumable=resumable, timeout=60)
    return summary(done.exit_code, done.stdout, done.stderr)


def summary(exit_code, *streams):
    """Shorten long output to a checksum and its end, because pytest would take minutes to show a difference."""
    return exit_code, *(text if len(text) < 300 else (crc32(text.encode()), text[-300:]) for text in streams)


def test_shell_idioms_give_the_same_output_and_exit_code_as_under_docker(cluster, client):
    with docker_exec(cluster, IMAGE) as run:
        expected = {idiom: run("bash", "-c", idiom) for idiom in IDIOMS}

    with client.open(IMAGE, cpu="500m", memory="64Mi") as sandbox:
        for mode, resumable in MODES.items():
            results = {idiom: sandbox_exec(sandbox, "bash", "-c", idiom, resumable=resumable) for idiom in IDIOMS}

            assert results == expected, mode


@pytest.mark.parametrize("image", [IMAGE, BUSYBOX], ids=["Debian", "BusyBox"])
def test_commands_that_inspect_or_disturb_their_surroundings_give_the_same_results_as_under_docker(
    cluster, client, image
):
    load_busybox_images(cluster)
    scripts = [PREPARE, *SURROUNDINGS]
    with docker_exec(cluster, image, "--user=0") as run:
        expected = {script: run("sh", "-c", script) for script in scripts}
        # Inspect's Docker provider limits a command in this way.
        _, expected[TIMES_OUT], _ = run("timeout", str(TIMEOUT_SECONDS), "sh", "-c", TIMES_OUT)
        expected[SURVIVORS] = run("sh", "-c", SURVIVORS)
    assert expected[PREPARE] == (0, "", "")
    assert expected[SURVIVORS][1] == "daemon\norphan\n"

    for mode, resumable in MODES.items():
        with client.open(image, cpu="500m", memory="128Mi", run_as="AlwaysRoot") as sandbox:
            results = {script: sandbox_exec(sandbox, "sh", "-c", script, resumable=resumable) for script in scripts}
            with pytest.raises(ExecTimeout) as raised:
                sandbox.exec(["sh", "-c", TIMES_OUT], timeout=TIMEOUT_SECONDS, kill="group", resumable=resumable)
            results[TIMES_OUT] = raised.value.stdout
            results[SURVIVORS] = sandbox_exec(sandbox, "sh", "-c", SURVIVORS, resumable=resumable)

        assert results == expected, mode
