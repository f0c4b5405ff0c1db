"""Finds the CRDs and manifests, either in the checkout or inside the installed package."""

from pathlib import Path

from sandberth.core.errors import SandberthError

_PACKAGE = Path(__file__).parents[1]
_PLACES = (_PACKAGE / "assets", _PACKAGE.parents[1])
LOCAL_OVERLAY = "manifests/overlays/local"
SCHEDULER_COMPONENT = "manifests/components/scheduler"


def assets_directory(places: tuple[Path, ...] = _PLACES) -> Path:
    """Return the first folder that holds both `crds` and `manifests`. Raises SandberthError if none does."""
    for place in places:
        if (place / "crds").is_dir() and (place / "manifests").is_dir():
            return place
    raise SandberthError(f"crds and manifests are in none of {', '.join(map(str, places))}; reinstall sandberth")
