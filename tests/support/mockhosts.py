"""Mock hosts and their nameserver, for the gateway: `python mockhosts.py FOLDER ADDRESS`.

As at a CDN, one address serves every name. Each name that it hears of is appended to FOLDER/seen.log.
The first label of a name, without its digits, can ask the nameserver for another address or for a fault.
"""

import asyncio
import hashlib
import ssl
import string
import sys
from contextlib import suppress
from pathlib import Path

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import uvloop
from aiohttp import web

BLOCK = bytes(2**16)
BUSY_ADDRESS = "203.0.113.11"  # A benchmark runs a second process there.
OWN_ADDRESS = "203.0.113.12"  # Nothing listens there, unless a test does.
REJECTING_ADDRESS = "203.0.113.13"
DROPPING_ADDRESS = "203.0.113.14"
NAT64_ADDRESS = "64:ff9b::cb00:710c"  # It stands for OWN_ADDRESS.
RAW_PORT = 9000  # This takes any bytes, and then sends for ever.
_ADDRESSES = {
    "private": ["10.244.0.1"],
    "busy": [BUSY_ADDRESS],
    "own": [OWN_ADDRESS],
    "rejecting": [REJECTING_ADDRESS],
    "dropping": [DROPPING_ADDRESS],
    "half-dead": [DROPPING_ADDRESS, OWN_ADDRESS],
    "dual-stack": ["2001:db8::dead", OWN_ADDRESS],
    "translated": [NAT64_ADDRESS],
    "many": [f"203.0.113.{number}" for number in range(10, 240)],
}
_ERRORS = {"missing": dns.rcode.NXDOMAIN, "broken": dns.rcode.SERVFAIL}
_ALIASES = [f"edge-{hop}-of-a-long-chain-of-aliases.region-{hop}.cdn-{hop}.test." for hop in range(9)]


class Nameserver(asyncio.DatagramProtocol):
    def __init__(self, address, log):
        self.address = address
        self.log = log
        self.lost_names = set()

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, peer):
        response = self.response_to(data)
        name = response.question[0].name
        if label_of(name) == "lossy" and name not in self.lost_names:
            self.lost_names.add(name)
            return
        if label_of(name) == "unanswered":
            return
        if label_of(name) in {"aliased", "many"}:
            response.answer.clear()
            response.flags |= dns.flags.TC
        self.transport.sendto(response.to_wire(want_shuffle=False), peer)

    async def answer_over_tcp(self, reader, writer):
        size = int.from_bytes(await reader.readexactly(2))
        response = self.response_to(await reader.readexactly(size))
        writer.write(response.to_wire(max_size=2**16 - 1, prepend_length=True, want_shuffle=False))
        writer.close()

    def response_to(self, data):
        query = dns.message.from_wire(data)
        (question,) = query.question
        name = question.name
        label = label_of(name)
        print("dns", name, file=self.log)
        response = dns.message.make_response(query)
        if label in _ERRORS:
            response.set_rcode(_ERRORS[label])
            return response
        for alias in _ALIASES if label == "aliased" else ():
            response.answer.append(dns.rrset.from_text(name, 30, "IN", "CNAME", alias))
            name = alias
        if found := [each for each in _ADDRESSES.get(label, [self.address]) if record_type_of(each) == question.rdtype]:
            response.answer.append(dns.rrset.from_text_list(name, 30, "IN", question.rdtype, found))
        return response


def label_of(name):
    return name.labels[0].decode("latin-1").rstrip(string.digits)


def record_type_of(address):
    return dns.rdatatype.AAAA if ":" in address else dns.rdatatype.A


async def answer(request):
    if request.path == "/digest":
        await asyncio.sleep(float(request.query.get("seconds", 0)))
        return web.Response(text=hashlib.sha256(await request.content.read()).hexdigest())
    if request.path == "/drop":
        await request.content.readany()
        request.transport.abort()
    if request.path == "/redirect":
        return web.Response(status=302, headers={"Location": "http://unlisted.test/"})
    if request.path == "/headers":
        return web.Response(headers={f"X-{number}": "x" * 8000 for number in range(100)})
    if request.path not in {"/bulk", "/silent", "/broken"}:
        text = f"hello from {request.host}{request.headers.get('Cookie', '')}"
        return web.Response(text=text, headers={"Set-Cookie": "tenant=one"})
    response = web.StreamResponse()
    await response.prepare(request)
    with suppress(ConnectionError):
        for _ in range(int(request.query.get("blocks", 1))):
            await response.write(BLOCK)
    if request.path == "/silent":
        await asyncio.Future()
    if request.path == "/broken":
        request.transport.abort()
    return response


async def send_for_ever(_, writer):
    with suppress(OSError, RuntimeError):
        while True:
            writer.write(BLOCK)
            await writer.drain()
            await asyncio.sleep(0)


async def answer_after_half_close(reader, writer):
    await reader.read()
    await asyncio.sleep(0.2)
    writer.write(b"answer")
    writer.close()


async def serve(folder, address, log):
    async def logged(request):
        print("http", request.headers.get("Host"), request.raw_path, file=log)
        if request.path.startswith("/files/"):
            file = folder / "files" / Path(request.path).name
            return web.Response(body=file.read_bytes()) if file.is_file() else web.Response(status=404)
        return await answer(request)

    loop = asyncio.get_running_loop()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    tls.sni_callback = lambda _, name, __: print("tls", name, file=log) and None
    server = web.Server(logged, access_log=None, handler_cancellation=True)
    for port, context in ((80, None), (8000, None), (443, tls)):
        await loop.create_server(server, address, port, ssl=context, backlog=4096)
    await asyncio.start_server(send_for_ever, address, RAW_PORT, backlog=4096)
    await asyncio.start_server(answer_after_half_close, address, RAW_PORT + 1)
    nameserver = Nameserver(address, log)
    await loop.create_datagram_endpoint(lambda: nameserver, local_addr=(address, 53))
    await asyncio.start_server(nameserver.answer_over_tcp, address, 53)
    print("ready", flush=True)
    await asyncio.Future()


if __name__ == "__main__":
    with Path(sys.argv[1], "seen.log").open("a", buffering=1) as seen:
        uvloop.run(serve(Path(sys.argv[1]), sys.argv[2], seen))
