"""The log of hosts is bounded, takes no hostile text, and never stops the replica."""

import fcntl
import json
import subprocess

import pytest

from tests.support.gateway import HOST, client_hello, gateway_bed, request_for, wait_until

HOSTILE_NAMES = [b'a"}\n{"sandbox": "x', b"\x1b[2J.test", b"a\\u0000.test", b"%s%n{0}.test", b"caf\xe9.test"]
LONG_DOMAIN = ".".join(["x" * 60] * 3) + ".test"


def lines_of(bed, uid):
    return [json.loads(line) for line in bed.output().splitlines() if f'"{uid}"' in line]


def wait_for_line(bed, uid, host):
    wait_until(lambda: any(line["host"] == host for line in lines_of(bed, uid)))


def ask_for_unlisted_names(bed, count):
    for number in range(count):
        assert not bed.look_up(f"{number}.{LONG_DOMAIN}").answer


@pytest.mark.smoke
def test_log_has_one_line_for_each_host_and_each_refusal(bed):
    bed.allow(HOST, "last.model.test", uid="repeating")

    for host in (HOST, "unlisted.test", HOST, "unlisted.test", "last.model.test"):
        bed.get("http", host)

    wait_for_line(bed, "repeating", "last.model.test")
    assert [line["host"] for line in lines_of(bed, "repeating")] == [HOST, "unlisted.test", "last.model.test"]


def test_hostile_names_forge_no_line_and_no_control_character(bed):
    bed.allow(HOST, uid="hostile")
    before = len(bed.output())

    for name in HOSTILE_NAMES:
        bed.first_answer(80, b"GET / HTTP/1.1\r\nHost: %s\r\n\r\n" % name)
        bed.first_answer(443, client_hello(name))
    bed.first_answer(80, request_for("a" * 3000 + ".test"))
    bed.get("http", HOST)

    wait_for_line(bed, "hostile", HOST)
    lines = bed.output()[before:].splitlines()
    assert {json.loads(line)["sandbox"] for line in lines} == {"hostile"}
    assert all(line.isprintable() and len(line) < 1000 for line in lines)


def test_refusals_are_bounded_and_do_not_hide_a_host_that_was_reached(bed):
    bed.allow(HOST, uid="noisy")

    ask_for_unlisted_names(bed, 900)
    bed.get("http", HOST)

    wait_for_line(bed, "noisy", HOST)
    assert len(lines_of(bed, "noisy")) < 900


def test_replica_serves_while_nobody_reads_its_log(tmp_path):
    with gateway_bed(tmp_path) as bed:
        bed.restart_gateway(stdout=subprocess.PIPE)
        fcntl.fcntl(bed.gateway.stdout, fcntl.F_SETPIPE_SZ, 4096)
        bed.allow(HOST)

        ask_for_unlisted_names(bed, 100)

        assert bed.get("http", HOST)[0] == 200


def test_option_turns_the_log_off(tmp_path):
    with gateway_bed(tmp_path) as bed:
        bed.restart_gateway("--no-log-hosts")
        bed.allow(HOST)

        assert [bed.get("http", host)[0] for host in (HOST, "unlisted.test")] == [200, 403]

        assert bed.operator.interrupted() == set()
        assert bed.output() == ""
        assert ".test" not in bed.log()
