"""Loads the shell scripts that come with the client."""

from importlib import resources


def load_script(path: str) -> str:
    """Return a script below this package without its comment lines, which need not be sent."""
    text = resources.files(__package__).joinpath(path).read_text()
    lines = (line.strip() for line in text.splitlines())
    return "\n".join(line for line in lines if line and not line.startswith("#"))
