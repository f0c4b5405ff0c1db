"""A real nginx at the address of OWN_HOST. As at a CDN, it has virtual hosts that the Sandboxes' lists lack."""

from contextlib import contextmanager
from typing import NamedTuple

from tests.support.gateway import request_for, response_of, wait_until
from tests.support.mockhosts import OWN_ADDRESS

LISTED = ("own1.model.test", "own2.model.test")
UNLISTED = "unlisted.test"
_TEMPORARY = "".join(f"{each}_temp_path temporary;" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
_MAIN = f"""
daemon off;
master_process off;
user root;
pid nginx.pid;
events {{}}
http {{
    {_TEMPORARY}
    log_format short '$server_name $status $uri';
    access_log access.log short;
    add_header Answer-To $server_name$uri always;
    SERVERS
}}
"""
# A path below /slow/ is answered late, with the digest of the request's body.
_SERVER = """
server {{
    listen {address}:80 {default};
    server_name {name};
    location / {{ return 200 "hello from $server_name"; }}
    location /slow/ {{ proxy_pass http://{backend}:8000/digest?seconds=0.05&path=; }}
}}
"""


class Run(NamedTuple):
    """A request that nginx has handled."""

    host: str
    status: str
    path: str


class Nginx:
    def __init__(self, bed, folder):
        self._bed = bed
        self._log = folder / "access.log"
        self._lines_read = 0

    def is_listening(self):
        with self._bed.middle.socket() as stream:
            return stream.connect_ex((OWN_ADDRESS, 80)) == 0

    def get_directly(self, host, path="/"):
        with self._bed.middle.socket() as stream:
            stream.connect((OWN_ADDRESS, 80))
            stream.sendall(request_for(host, path))
            return response_of(stream)

    def take_runs(self):
        """Return the requests since the last call. nginx may log one only once its connection has closed."""
        wait_until(lambda: self._bed.metric("sandberth_gateway_connections") == 0)
        mark = f"/mark-{self._lines_read}"
        self.get_directly(LISTED[0], mark)
        wait_until(lambda: f" {mark}\n" in self._log.read_text())
        lines = self._log.read_text().splitlines()[self._lines_read :]
        self._lines_read += len(lines)
        return [Run(*line.split(" ", 2)) for line in lines if not line.endswith(mark)]


@contextmanager
def running_nginx(bed, command, folder):
    servers = "".join(
        _SERVER.format(
            address=OWN_ADDRESS, default="default_server" * (name == UNLISTED), name=name, backend=bed.hosts_address
        )
        for name in (*LISTED, UNLISTED)
    )
    (folder / "nginx.conf").write_text(_MAIN.replace("SERVERS", servers))
    process = bed.outside.start_program(*command, "-p", folder, "-c", "nginx.conf", "-e", "error.log")
    nginx = Nginx(bed, folder)
    wait_until(lambda: process.poll() is not None or nginx.is_listening())
    assert process.poll() is None, (folder / "error.log").read_text()
    yield nginx
    process.kill()
    process.wait()
