"""The environment for Harbor: `harbor run --env sandberth.frameworks.harbor:SandberthEnvironment`. See docs/harbor.md.

`planning.py` turns a task into a Compose file, `jobs.py` holds what trials share, and `..evaluations` does the rest.
"""

from importlib.util import find_spec

if find_spec("harbor") is None:
    raise ModuleNotFoundError("Harbor is not installed. Run pip install '.[harbor]'", name="harbor")

try:
    from sandberth.frameworks.harbor.environment import SandberthEnvironment
except ImportError as error:
    if not (error.name or "").startswith("harbor"):
        raise
    raise ImportError(
        f"Sandberth needs Harbor 0.26.0 or later, and the installed one is too old: {error}", name="harbor"
    ) from error

__all__ = ["SandberthEnvironment"]
