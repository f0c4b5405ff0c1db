"""A sandbox backend for deepagents, which builds its file tools on `execute`. See docs/deepagents.md."""

from deepagents.backends.protocol import ExecuteResponse, FileDownloadResponse, FileUploadResponse
from deepagents.backends.sandbox import BaseSandbox

from sandberth.client import (
    ExecTimeout,
    FileNotFound,
    IsADirectory,
    NotADirectory,
    OutputTooLarge,
    PermissionDenied,
    SandberthError,
    Sandbox,
)

_TIMEOUT_EXIT_CODE = 124  # Other deepagents backends also report a timeout as 124, like the `timeout` program.
_MAX_OUTPUT_BYTES = 10 * 2**20
_MAX_DOWNLOAD_BYTES = 2**30  # deepagents takes a file as one object in memory.
_INVALID_PATH = "invalid_path"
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
        seconds = self._timeout_seconds if timeout is None else timeout
        try:
            done = self._sandbox.exec(
                ["/bin/sh", "-c", f"exec 2>&1; {command}"],
                cwd=self._cwd,
                user=self._user,
                timeout=seconds or None,
                max_output_bytes=_MAX_OUTPUT_BYTES,
            )
        except ExecTimeout as error:
            return ExecuteResponse(f"{error.stdout}\nError: {error}".lstrip(), exit_code=_TIMEOUT_EXIT_CODE)
        except OutputTooLarge as error:
            return ExecuteResponse(
                f"{error.stdout}\nError: the command printed too much and was killed", truncated=True
            )
        except (SandberthError, ValueError) as error:
            # An exception would end the agent, which could instead shorten its command or repeat an interrupted one.
            return ExecuteResponse(f"Error: {error}", exit_code=1)
        return ExecuteResponse(done.stdout + done.stderr, exit_code=done.exit_code)

    def upload_files(self, files: list[tuple[str, bytes]]) -> list[FileUploadResponse]:
        """Write files, and create missing folders. An error is part of its file's response."""
        return [self._upload(path, content) for path, content in files]

    def download_files(self, paths: list[str]) -> list[FileDownloadResponse]:
        """Read files. An error is part of its file's response."""
        return [self._download(path) for path in paths]

    def _upload(self, path: str, content: bytes) -> FileUploadResponse:
        if not path.startswith("/"):
            return FileUploadResponse(path, error=_INVALID_PATH)
        try:
            self._sandbox.files.write(path, content, user=self._user)
        except SandberthError as error:
            return FileUploadResponse(path, error=_ERROR_CODES.get(type(error), str(error)))
        return FileUploadResponse(path)

    def _download(self, path: str) -> FileDownloadResponse:
        if not path.startswith("/"):
            return FileDownloadResponse(path, error=_INVALID_PATH)
        try:
            content = self._sandbox.files.read_bytes(path, max_bytes=_MAX_DOWNLOAD_BYTES, user=self._user)
        except SandberthError as error:
            return FileDownloadResponse(path, error=_ERROR_CODES.get(type(error), str(error)))
        return FileDownloadResponse(path, content=content)
