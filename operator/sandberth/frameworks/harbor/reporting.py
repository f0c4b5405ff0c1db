"""Keeps Harbor's console readable: no output of builds after --quiet, and no tracebacks for a lost trial."""

import json
import logging
from pathlib import Path


class RuntimeRequestError(RuntimeError):
    """The cluster has failed. By this very name, Harbor retries the trial and does not grade it."""


def is_quiet(trial_folder: Path) -> bool:
    """Return whether a trial's job has --quiet. Harbor tells that to no environment, but saves it with the job."""
    try:
        return json.loads((trial_folder.parent / "config.json").read_text()).get("quiet") is True
    except OSError, ValueError, AttributeError:
        return False  # A trainer runs trials without a job.


def demote_repeated_loss(record: logging.LogRecord) -> bool:
    """Keep Harbor's report of each call that fails after a loss in the log files. The console has shown the cause."""
    if record.exc_info and isinstance(record.exc_info[1], RuntimeRequestError):
        record.exc_info = None
        record.levelno = logging.DEBUG
        record.levelname = "DEBUG"
    return True
