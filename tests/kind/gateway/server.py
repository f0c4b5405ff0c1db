"""The mock internet, which runs in a Pod: a nameserver, and a web server that answers for every name.

Its argument is the public address to which all names resolve.
"""

import asyncio
import ssl
import subprocess
import sys
from pathlib import Path

import dns.message
import dns.rdatatype
import dns.rrset
from aiohttp import web

FILES = Path("/tmp/files")


class Nameserver(asyncio.DatagramProtocol):
    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, peer):
        response = dns.message.make_response(dns.message.from_wire(data))
        (question,) = response.question
        if question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text(question.name, 30, "IN", "A", sys.argv[1]))
        self.transport.sendto(response.to_wire(), peer)


async def greet(request):
    return web.Response(text=f"hello from {request.host}")


async def redirect(request):
    raise web.HTTPFound(request.query["to"])


async def stream(request):
    """Send dots until a test creates a file with the stream's name. The log shows that the stream has begun."""
    name = request.match_info["name"]
    response = web.StreamResponse()
    await response.prepare(request)
    print(name, flush=True)
    while not (FILES / name).exists():
        await response.write(b".")
        await asyncio.sleep(0.2)
    await response.write(b"complete")
    return response


def tls_context():
    """Make a certificate, which clients can download from /files/cert.pem."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mock -keyout /tmp/key.pem"
    names = "subjectAltName=DNS:*.listed.test,DNS:unlisted.test"
    subprocess.run([*command.split(), "-addext", names, "-out", FILES / "cert.pem"], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(FILES / "cert.pem", "/tmp/key.pem")
    return context


async def serve():
    application = web.Application()
    application.add_routes([web.get("/", greet), web.get("/redirect", redirect), web.get("/stream/{name}", stream)])
    application.router.add_static("/files", FILES, show_index=True)
    runner = web.AppRunner(application, access_log=None, handler_cancellation=True)
    await runner.setup()
    await asyncio.get_running_loop().create_datagram_endpoint(Nameserver, local_addr=("0.0.0.0", 53))
    await web.TCPSite(runner, port=80).start()
    await web.TCPSite(runner, port=443, ssl_context=tls_context()).start()
    await asyncio.Future()


if __name__ == "__main__":
    FILES.mkdir()
    asyncio.run(serve())
