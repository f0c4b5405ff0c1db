"""A websocket that keeps an idle connection open with pings, and notices a peer that has vanished.

Load balancers close connections that are idle for 20 to 60 seconds, so a ping is sent every few seconds.

A missing pong alone proves nothing. The API server answers pings only while it reads, and it stops reading while a
command leaves its input unread. So each ping carries the number of messages sent before it, and its pong confirms that
the peer has read them. A pong is due only for a ping that has no unconfirmed message ahead of it. aiohttp's own
heartbeat cannot make this distinction. Where the other end sends messages of its own at intervals (`has_pulse`), no
distinction is needed, because one of the two must arrive.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any

import aiohttp
from aiohttp import WSCloseCode, WSMessage, WSMsgType

from sandberth.kube.api import clock

PING_SECONDS = 5.0
# The peer counts as gone after this many ping intervals without a response. A limit on elapsed time would wrongly
# expire while the local process is suspended.
_SILENT_PINGS = 12
# The API server closes an exec after four hours without a message, and may not count pings. It skips an empty one.
_PINGS_PER_EMPTY_MESSAGE = 120
_CLOSE_SECONDS = 5.0


class PingingWebSocket(aiohttp.ClientWebSocketResponse):
    """A websocket that sends pings during `kept_alive`. Open it with `autoping=False`, so that it sees the pongs.

    If the peer has vanished, `receive` returns a message of type ERROR whose data is a ConnectionError.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.has_pulse = False
        self.heard_at = -inf  # When the last message or pong arrived.
        self._transport: asyncio.Transport | None = None
        self._sent_messages = 0
        self._sent_pings = 0
        self._is_all_confirmed = True
        self._is_pong_due = False
        self._is_receiving = False
        self._has_received = False  # Whether a message has been received since `_on_timer` last ran.
        self._pings_only_while_receiving = False
        self._silent_pings = 0
        self._timer: asyncio.TimerHandle | None = None
        self._pinging: asyncio.Task[None] | None = None

    @contextmanager
    def kept_alive(self) -> Iterator[None]:
        """Send pings during a `with` block. A short connection costs only one timer."""
        self._timer = asyncio.get_running_loop().call_later(PING_SECONDS, self._on_timer)
        try:
            yield
        finally:
            self._timer.cancel()
            if self._pinging is not None:
                self._pinging.cancel()

    async def send_bytes(self, data: bytes, compress: int | None = None) -> None:
        self._sent_messages += 1
        self._is_all_confirmed = False
        await super().send_bytes(data, compress)

    async def receive(self, timeout: float | None = None) -> WSMessage:  # noqa: ASYNC109
        """Return the next message that is not a ping or a pong."""
        while True:
            self._is_receiving = True
            try:
                async with clock.timeout(timeout):
                    message: WSMessage = await super().receive()
            finally:
                self._is_receiving = False
            if self._silent_pings >= _SILENT_PINGS:
                cause = ConnectionError(f"the API server has not answered for {_SILENT_PINGS * PING_SECONDS:g} s")
                return WSMessage(WSMsgType.ERROR, cause, None)
            self._silent_pings = 0
            self.heard_at = asyncio.get_running_loop().time()
            if message.type is WSMsgType.PONG:
                self._is_pong_due = False
                self._is_all_confirmed |= message.data == b"%d" % self._sent_messages
            elif message.type is WSMsgType.PING:
                # Ignore a failed pong, because messages may remain to be read after the peer has closed.
                with suppress(aiohttp.ClientError, OSError):
                    await self.pong(message.data)
            else:
                self._has_received = True
                return message

    async def close(self, *, code: int = WSCloseCode.OK, message: bytes = b"") -> bool:
        """Close the websocket, and then drop the connection, whose TLS shutdown could outlast the event loop."""
        try:
            async with asyncio.timeout(_CLOSE_SECONDS):  # aiohttp limits only the wait for the answer.
                return await super().close(code=code, message=message)
        except TimeoutError:
            return True
        finally:
            if self._transport is not None:
                # asyncio's `abort` raises AttributeError if the peer has just closed the connection.
                with suppress(AttributeError):
                    self._transport.abort()

    def confirm_sent(self) -> None:
        """Note that the peer has shown in another way that it has read all messages, so that a pong is due."""
        self._is_all_confirmed = True

    def ping_only_while_receiving(self) -> None:
        """Send no pings while nobody waits for a message, because the peer may close with output still unread."""
        self._pings_only_while_receiving = True

    def attach(self, transport: asyncio.Transport | None) -> None:
        """Take the connection's transport, in order to abort it later."""
        self._transport = transport
        # Pause reading from the socket while received TLS data is still waiting to be consumed. Otherwise uvloop could
        # reach the end of the stream first, and would then discard that data.
        if limit := getattr(transport, "set_read_buffer_limits", None):
            limit(high=1, low=0)

    def _on_timer(self) -> None:
        if self._transport is None or self._transport.is_closing() or self.closed:
            return
        # A ping counts as unanswered only while `receive` is waiting for a message. At other times, nothing reads the
        # socket, so the pong may be in the buffer.
        if (self._is_pong_due or self.has_pulse) and self._is_receiving:
            self._silent_pings += 1
        if self._silent_pings >= _SILENT_PINGS:
            self._transport.abort()
            return
        # Send no ping while messages are arriving. The peer may have closed already, and a ping would then cause a
        # connection reset that discards the unread messages.
        is_held_back = self._has_received or (self._pings_only_while_receiving and not self._is_receiving)
        if not is_held_back and (self._pinging is None or self._pinging.done()):
            self._pinging = asyncio.create_task(self._send_ping())
        self._has_received = False
        self._timer = asyncio.get_running_loop().call_later(PING_SECONDS, self._on_timer)

    async def _send_ping(self) -> None:
        self._is_pong_due |= self._is_all_confirmed
        self._sent_pings += 1
        # Ignore a failed ping, because `receive` reports the broken connection.
        with suppress(aiohttp.ClientError, OSError):
            if self._sent_pings % _PINGS_PER_EMPTY_MESSAGE == 0:
                await super().send_bytes(b"")
            await self.ping(b"%d" % self._sent_messages)
