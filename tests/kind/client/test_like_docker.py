"""Runs shell idioms in a Sandbox and with `docker exec` in the same image, and compares the results."""

import subprocess

import pytest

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


@pytest.mark.timeout(300)
def test_shell_idioms_give_the_same_output_and_exit_code_as_under_docker(cluster, client):
    def docker(*arguments):
        done = subprocess.run(
            [cluster.docker.program, *arguments], capture_output=True, text=True, check=False, timeout=60
        )
        return done.returncode, done.stdout, done.stderr

    code, container, error = docker(
        "run", "--detach", "--rm", "--init", "--network=none", "--entrypoint=sleep", IMAGE, "300"
    )
    assert code == 0, error
    try:
        expected = {idiom: docker("exec", container.strip(), "bash", "-c", idiom) for idiom in IDIOMS}
    finally:
        docker("rm", "--force", container.strip())

    with client.open(IMAGE, cpu="500m", memory="64Mi") as sandbox:
        results = {idiom: sandbox.exec(["bash", "-c", idiom]) for idiom in IDIOMS}

    assert {idiom: (each.exit_code, each.stdout, each.stderr) for idiom, each in results.items()} == expected
