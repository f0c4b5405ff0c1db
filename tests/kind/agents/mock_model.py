"""Plays Anthropic's and OpenAI's hosts, in a Pod. It notes each request in /tmp/requests, and checks its key.

/mock has the keys and the certificates, and /tmp/certificate can name another certificate than the right one.
"""

import json
import ssl
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FOLDER = Path("/mock")
CHOICE = Path("/tmp/certificate")
WORDS = ("one ", "two ", "three")


def message_events():
    message = {"id": "m", "type": "message", "role": "assistant", "model": "mock", "content": []}
    yield {"type": "message_start", "message": message | {"usage": {"input_tokens": 1, "output_tokens": 1}}}
    yield {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}}
    for word in slowly(WORDS):
        yield {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": word}}
    yield {"type": "content_block_stop", "index": 0}
    yield {"type": "message_stop"}


def completion_events():
    for word in slowly(WORDS):
        yield {"object": "chat.completion.chunk", "choices": [{"index": 0, "delta": {"content": word}}]}


def response_events():
    for word in slowly(WORDS):
        yield {"type": "response.output_text.delta", "delta": word}


def slowly(words):
    """Pause before the last word, so that a client can tell a stream from a buffered answer."""
    yield from words[:-1]
    time.sleep(2)
    yield words[-1]


EVENTS = {"/v1/messages": message_events, "/v1/chat/completions": completion_events, "/v1/responses": response_events}


class Handler(BaseHTTPRequestHandler):
    def setup(self):
        choice = CHOICE.read_text().strip() if CHOICE.exists() else "right"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(FOLDER / f"{choice}.pem")
        self.request = context.wrap_socket(self.request, server_side=True)
        super().setup()

    def do_POST(self):
        headers = {name.lower(): value for name, value in self.headers.items()}
        with Path("/tmp/requests").open("a") as requests:
            print(json.dumps({"path": self.path, "headers": headers}), file=requests)
        body = json.loads(self.rfile.read(int(headers.get("content-length", 0))) or "{}")
        self.send_response(200 if has_own_key(headers) else 401)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        if has_own_key(headers) and body.get("stream"):
            for event in EVENTS[self.path]():
                name = f"event: {event['type']}\n" if "type" in event else ""
                self.wfile.write(f"{name}data: {json.dumps(event)}\n\n".encode())

    do_GET = do_DELETE = do_POST  # noqa: N815


def has_own_key(headers):
    api = headers["host"].partition(".")[0]
    key = (FOLDER / api).read_text()
    expected = (key, None) if api == "anthropic" else (None, f"Bearer {key}")
    return (headers.get("x-api-key"), headers.get("authorization")) == expected


if __name__ == "__main__":
    ThreadingHTTPServer(("", 8443), Handler).serve_forever()
