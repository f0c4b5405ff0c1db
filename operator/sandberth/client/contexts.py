"""Wraps the client's context managers, so that the error after a forgotten `with` says how to fix it."""

from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import TracebackType
from typing import NoReturn


class NeedsWith[T](AbstractContextManager[T]):
    def __init__(self, manager: AbstractContextManager[T]) -> None:
        self._manager = manager

    def __enter__(self) -> T:
        return self._manager.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return self._manager.__exit__(kind, error, trace)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"enter this context manager before you use .{name}, as in `with client.open(image) as sandbox:`. "
            "In a notebook, write `stack = contextlib.ExitStack()`, "
            "`sandbox = stack.enter_context(client.open(image))`, and finally `stack.close()`"
        )


class NeedsAsyncWith[T](AbstractAsyncContextManager[T]):
    def __init__(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._manager = manager

    async def __aenter__(self) -> T:
        return await self._manager.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._manager.__aexit__(kind, error, trace)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"enter this context manager before you use .{name}, as in `async with client.open(image) as sandbox:`. "
            "In a notebook, write `stack = contextlib.AsyncExitStack()`, "
            "`sandbox = await stack.enter_async_context(client.open(image))`, and finally `await stack.aclose()`"
        )
