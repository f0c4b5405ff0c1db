"""Programs that tests run inside Sandboxes, to list processes, serve a port or probe the network."""

import json

from sandberth import Sandbox
from tests.kind.driver import IMAGE

ECHO = """
import socketserver as s
class Echo(s.StreamRequestHandler):
    def handle(self): self.wfile.write(self.rfile.read(int(self.rfile.readline())))
server = s.ThreadingTCPServer(("127.0.0.1", 8080), Echo)
print(flush=True)
server.serve_forever()
"""

PORT = 8080
SERVER = f"""
import signal, socket, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
server = socket.create_server(("", {PORT}))
print("listening", flush=True)
while True:
    with server.accept()[0] as connection:
        connection.send(b"hello")
"""
# PROBE connects to all targets at once, and prints the names of those that answered. For a target with port 0, it only
# does a DNS lookup. A lost DNS query is sent again each second, as the kernel does with the first packet of TCP.
PROBE = """
import json, os, socket, sys
from concurrent.futures import ThreadPoolExecutor
os.environ["RES_OPTIONS"] = "timeout:1 attempts:3"
def answers(target):
    try:
        return bool(socket.create_connection(tuple(target), 3) if target[1] else socket.gethostbyname(target[0]))
    except OSError:
        return False
targets = json.loads(sys.argv[1])
print(*(name for name, works in zip(targets, ThreadPoolExecutor(16).map(answers, targets.values())) if works))
"""
SERVING = {"image": IMAGE, "command": ["python3", "-c", SERVER], "cpu": "50m", "memory": "64Mi"}


def processes(sandbox: Sandbox) -> str:
    """Return the command lines of all processes in a Sandbox."""
    script = "for f in /proc/[0-9]*/cmdline; do tr '\\0' ' ' < $f; echo; done"
    return sandbox.exec(["sh", "-c", script], resumable=False).stdout  # Storing the output would add ten helpers.


def wait_until_listening(cluster, *sandboxes):
    for sandbox in sandboxes:
        sandbox.wait(timeout=90)
        cluster.wait(lambda sandbox=sandbox: "listening" in sandbox.logs(), f"{sandbox.name} listens")


def reached(sandbox, targets):
    return set(sandbox.exec(["python3", "-c", PROBE, json.dumps(targets)], check=True).stdout.split())


def wait_until_all_are_reached(cluster, sandbox, targets):
    cluster.wait(lambda: reached(sandbox, targets) == targets.keys(), f"{sandbox.name} reaches {targets}")
