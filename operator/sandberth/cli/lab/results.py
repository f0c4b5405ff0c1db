"""Creates --output-dir and reports the plot saved in it."""

from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import TemporaryFile

from sandberth.core.errors import SandberthError


def make_folder(folder: Path) -> None:
    """Create the folder if needed. Raises SandberthError if that fails or the folder is not writable."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        TemporaryFile(dir=folder).close()
    except OSError as error:
        raise SandberthError(f"--output-dir: {error}") from error


def picture_line(save: Callable[[], Sequence[Path]]) -> str:
    """Call `save` and return a line that names the plot files, or says how to install matplotlib if it is missing."""
    try:
        return f"picture:  {', '.join(map(str, save()))}"
    except ImportError:
        return "picture:  none, because matplotlib is missing; pip install 'sandberth[plot]' and run again"
