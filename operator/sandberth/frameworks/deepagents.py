"""A sandbox backend for deepagents, which builds its file tools on `execute`. See docs/deepagents.md."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from deepagents.backends.protocol import (
    DeleteResult,
    ExecuteResponse,
    FileDownloadResponse,
    FileUploadResponse,
    LsResult,
)
from deepagents.backends.sandbox import BaseSandbox

from sandberth.client import (
    AsyncSandbox,
    ExecError,
    ExecResult,
    ExecTimeout,
    FileError,
    FileNotFound,
    IsADirectory,
    NotADirectory,
    OutputTooLarge,
    PermissionDenied,
    SandberthError,
    Sandbox,
    SandboxEnded,
)
from sandberth.client.commands.arguments import command_of

_TIMEOUT_EXIT_CODE = 124  # Other deepagents backends also report a timeout as 124, like the `timeout` program.
_MAX_OUTPUT_BYTES = 10 * 2**20
_MAX_DOWNLOAD_BYTES = 2**30  # deepagents takes a file as one object in memory.
_INVALID_PATH = "invalid_path"
_RAISES_WITHOUT_RESULT = ContextVar("raises_without_result", default=False)
_ERROR_CODES: dict[type[SandberthError], str] = {
    FileNotFound: "file_not_found",
    PermissionDenied: "permission_denied",
    IsADirectory: "is_directory",
    NotADirectory: _INVALID_PATH,
}


class SandberthBackend(BaseSandbox):
    """Runs an agent's commands and file tools in a Sandbox whose image has `sh` and `python3`.

    The caller opens and deletes the Sandbox. `timeout` is the default limit of a command in seconds; 0 means no limit.
    `cwd` and `user` are passed to `Sandbox.exec`, and `user` also applies to files.

    The model sees the errors of a command or a file. A lost Sandbox or a lasting outage raises, because the model
    would go on without its files, and answer anyway.
    """

    def __init__(
        self, sandbox: Sandbox, *, timeout: int = 120, cwd: str | None = None, user: str | None = None
    ) -> None:
        self._sandbox = sandbox
        self._timeout_seconds = timeout
        self._cwd = cwd
        self._user = user

    @property
    def id(self) -> str:
        """The name of the Sandbox."""
        return self._sandbox.name

    def execute(self, command: str, *, timeout: int | None = None) -> ExecuteResponse:
        """Run a shell command and return stdout and stderr in the order written. A timeout has exit code 124."""
        try:
            return _response_to(self._sandbox.exec(**self._arguments(command, timeout)))
        except ExecError as error:
            if _RAISES_WITHOUT_RESULT.get() or isinstance(error, SandboxEnded):
                raise
            return _response_to_error(error)

    async def aexecute(self, command: str, *, timeout: int | None = None) -> ExecuteResponse:  # noqa: ASYNC109
        """Do what `execute` does. Cancelling kills the command."""
        try:
            arguments = self._arguments(command, timeout)
            return _response_to(await self._sandbox.call_async(lambda sandbox: sandbox.exec(**arguments)))
        except ExecError as error:
            if _RAISES_WITHOUT_RESULT.get() or isinstance(error, SandboxEnded):
                raise
            return _response_to_error(error)

    def ls(self, path: str) -> LsResult:
        """List a folder. If that is interrupted or times out, the result is an error."""
        try:
            with _raising_without_result():
                return super().ls(path)
        except ExecError as error:
            return LsResult(error=_tool_error(path, error))

    async def als(self, path: str) -> LsResult:
        """Do what `ls` does, in a way that can be cancelled."""
        try:
            with _raising_without_result():
                return await super().als(path)
        except ExecError as error:
            return LsResult(error=_tool_error(path, error))

    def delete(self, file_path: str) -> DeleteResult:
        """Delete a file or folder. If that is interrupted or times out, the error says so."""
        try:
            with _raising_without_result():
                return super().delete(file_path)
        except ExecError as error:
            return DeleteResult(error=_tool_error(file_path, error))

    def upload_files(self, files: list[tuple[str, bytes]]) -> list[FileUploadResponse]:
        """Write files, and create missing folders. An error is part of its file's response."""
        responses = [FileUploadResponse(path) for path, _ in files]
        for response, (path, content) in zip(responses, files, strict=True):
            with _errors_into(response):
                self._sandbox.files.write(_absolute(path), content, user=self._user)
        return responses

    async def aupload_files(self, files: list[tuple[str, bytes]]) -> list[FileUploadResponse]:
        """Do what `upload_files` does, in a way that can be cancelled."""

        async def upload(sandbox: AsyncSandbox) -> list[FileUploadResponse]:
            responses = [FileUploadResponse(path) for path, _ in files]
            for response, (path, content) in zip(responses, files, strict=True):
                with _errors_into(response):
                    await sandbox.files.write(_absolute(path), content, user=self._user)
            return responses

        return await self._sandbox.call_async(upload)

    def download_files(self, paths: list[str]) -> list[FileDownloadResponse]:
        """Read files. An error is part of its file's response."""
        responses = [FileDownloadResponse(path) for path in paths]
        for response in responses:
            with _errors_into(response):
                path = _absolute(response.path)
                response.content = self._sandbox.files.read_bytes(path, max_bytes=_MAX_DOWNLOAD_BYTES, user=self._user)
        return responses

    async def adownload_files(self, paths: list[str]) -> list[FileDownloadResponse]:
        """Do what `download_files` does, in a way that can be cancelled."""

        async def download(sandbox: AsyncSandbox) -> list[FileDownloadResponse]:
            responses = [FileDownloadResponse(path) for path in paths]
            for response in responses:
                with _errors_into(response):
                    path = _absolute(response.path)
                    response.content = await sandbox.files.read_bytes(
                        path, max_bytes=_MAX_DOWNLOAD_BYTES, user=self._user
                    )
            return responses

        return await self._sandbox.call_async(download)

    def _arguments(self, command: str, timeout: int | None) -> dict[str, Any]:
        seconds = self._timeout_seconds if timeout is None else timeout
        words = ["/bin/sh", "-c", f"exec 2>&1; {command}"]
        # Validate here, because a ValueError during the call may come from a signal handler of the program.
        try:
            command_of(words, "", env=None, cwd=self._cwd, user=self._user, timeout=seconds)
        except ValueError as error:
            raise ExecError(str(error)) from error
        return {
            "command": words,
            "cwd": self._cwd,
            "user": self._user,
            "timeout": seconds or None,
            "max_output_bytes": _MAX_OUTPUT_BYTES,
        }


def _response_to(done: ExecResult) -> ExecuteResponse:
    return ExecuteResponse(done.stdout + done.stderr, exit_code=done.exit_code)


def _response_to_error(error: ExecError) -> ExecuteResponse:
    """An exception would end the agent, which could instead shorten its command or repeat an interrupted one."""
    if isinstance(error, OutputTooLarge):
        return ExecuteResponse(f"{error.stdout}\nError: the command printed too much and was killed", truncated=True)
    exit_code = _TIMEOUT_EXIT_CODE if isinstance(error, ExecTimeout) else 1
    return ExecuteResponse(f"{error.stdout}\nError: {error}".lstrip(), exit_code=exit_code)


@contextmanager
def _raising_without_result() -> Iterator[None]:
    """Let `execute` raise during the block if a command has no result.

    deepagents would take the response for an empty folder in `ls`, and for a missing file in `delete`.
    """
    token = _RAISES_WITHOUT_RESULT.set(True)
    try:
        yield
    finally:
        _RAISES_WITHOUT_RESULT.reset(token)


def _tool_error(path: str, error: ExecError) -> str:
    """Return the message for a file tool whose command has no result. Raises the error if the Sandbox has ended."""
    if isinstance(error, SandboxEnded):
        raise error
    return f"Path '{path}': {error}"


def _absolute(path: str) -> str:
    if not path.startswith("/"):
        raise FileError(_INVALID_PATH)
    return path


@contextmanager
def _errors_into(response: FileUploadResponse | FileDownloadResponse) -> Iterator[None]:
    try:
        yield
    except SandboxEnded:
        raise
    except (FileError, ExecError) as error:
        response.error = _ERROR_CODES.get(type(error), str(error))
