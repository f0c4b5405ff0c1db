"""Tests that a signal makes a cluster command clean up, and that further signals cannot interrupt the cleanup."""

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

from sandberth.kube.interrupts import undisturbed

ROOT = Path(__file__).parents[4]
COMMAND = """
import os, signal, sys, time
from sandberth.cli.common.outcome import interruptible
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # nohup would have it ignored
try:
    with interruptible():
        os.write(1, b"started")  # `print` may write again after the terminal was closed.
        time.sleep(600)
except KeyboardInterrupt:
    print("stopping", flush=True)  # a terminal that is gone would refuse it
    open(sys.argv[1], "w").write("stopped")
"""


def test_cluster_command_runs_its_cleanup_when_its_terminal_is_closed(tmp_path: Path) -> None:
    ours, terminal = os.openpty()
    argv = [sys.executable, "-c", COMMAND, str(tmp_path / "note")]
    with subprocess.Popen(argv, stdin=terminal, stdout=terminal, stderr=terminal, cwd=ROOT) as process:
        os.close(terminal)
        assert os.read(ours, 7) == b"started"
        os.close(ours)
        process.send_signal(signal.SIGHUP)
        process.wait(60)

    assert (tmp_path / "note").exists()


def test_sigint_sigterm_and_sighup_do_not_interrupt_the_cleanup_of_a_cluster_command() -> None:
    with undisturbed():
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.raise_signal(number)


def test_signal_protection_for_cluster_cleanup_does_not_fail_outside_the_main_thread() -> None:
    stopped = []

    def stop() -> None:
        with undisturbed():
            stopped.append(True)

    thread = threading.Thread(target=stop)
    thread.start()
    thread.join(30)

    assert stopped
