"""The errors that prevent a benchmark from running."""

from sandberth.core.errors import SandberthError


class BenchError(SandberthError):
    """The benchmark cannot run as asked; the text is one line, for the user."""


class TemplateError(BenchError):
    """A manifest given with --target or --pool-file is unusable. The message names the file and the field."""

    def __init__(self, source: str, field: str, message: str) -> None:
        super().__init__(f"{source}: {field}: {message}" if field else f"{source}: {message}")
        self.field = field
