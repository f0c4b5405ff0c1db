"""Mock hosts and their nameserver, for the gateway: `python mockhosts.py FOLDER ADDRESS`.

As at a CDN, one address serves every name. Each name that it hears of is appended to FOLDER/seen.log.
"""

import asyncio
import hashlib
import ssl
import sys
from contextlib import suppress
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import uvloop
from aiohttp import web

BLOCK = bytes(2**16)
BUSY_ADDRESS = "203.0.113.11"  # A benchmark runs a second process there.
RAW_PORT = 9000  # This takes any bytes, and then sends for ever.


class Nameserver(asyncio.DatagramProtocol):
    def __init__(self, address, log):
        self.address = address
        self.log = log

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, peer):
        query = dns.message.from_wire(data)
        (question,) = query.question
        print("dns", question.name, file=self.log)
        response = dns.message.make_response(query)
        first_label = question.name.labels[0]
        address = {b"private": "10.244.0.1", b"busy": BUSY_ADDRESS}.get(first_label, self.address)
        if first_label == b"missing":
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == (dns.rdatatype.AAAA if ":" in address else dns.rdatatype.A):
            response.answer.append(dns.rrset.from_text(question.name, 30, "IN", question.rdtype, address))
        self.transport.sendto(response.to_wire(), peer)


async def answer(request):
    if request.path == "/digest":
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
    await loop.create_datagram_endpoint(lambda: Nameserver(address, log), local_addr=(address, 53))
    print("ready", flush=True)
    await asyncio.Future()


if __name__ == "__main__":
    with Path(sys.argv[1], "seen.log").open("a", buffering=1) as seen:
        uvloop.run(serve(Path(sys.argv[1]), sys.argv[2], seen))
