"""Defines the base class of Sandberth's errors, whose main branches are shown here.

SandberthError
├── LedgerError        a broken invariant of the accounting (here)
├── ApiError           the API server answered with an error (kube/api/errors.py)
├── Unreachable        the API server did not answer (kube/api/errors.py)
├── SandboxError       an operation on a Sandbox failed (client/errors.py, with its subclasses)
├── ExecError          a command in a Sandbox could not be run (client/errors.py)
├── ClusterError       an operation on a local or kind cluster failed (lab/cluster/errors.py)
└── BenchError         a benchmark cannot run as asked (lab/bench/errors.py)

Errors that only pass between modules are defined beside the code that raises them.
`QuantityError` (core/quantity.py) is a ValueError and none of these.
"""

from typing import Any, SupportsIndex

# OSError keeps these fields outside `__dict__`, so pickling must copy them explicitly. A subclass may override one, so
# `getattr` and `setattr` would not do. This maps each name to OSError's own descriptor, which reaches the real field.
_OS_FIELDS = {name: vars(OSError)[name] for name in ("errno", "strerror", "filename", "filename2")}


class SandberthError(Exception):
    """Catch this class to handle any of Sandberth's errors. They can be pickled, and so can leave a worker process."""

    def __reduce_ex__(self, protocol: SupportsIndex, /) -> tuple[Any, ...]:
        """Copy the error's fields. Python would call the constructor with `args`, which most subclasses reject."""
        os_fields: dict[str, Any] = {}
        if isinstance(self, OSError):
            os_fields = {name: field.__get__(self) for name, field in _OS_FIELDS.items()}
        state = {"args": self.args, **vars(self)}
        return _new_error, (type(self), os_fields), state


def _new_error(kind: type[SandberthError], os_fields: dict[str, Any]) -> BaseException:
    # Call `OSError.__new__` directly, because `kind.__new__` raises TypeError if a class such as LookupError comes
    # before OSError among the base classes.
    error = OSError.__new__(kind) if issubclass(kind, OSError) else Exception.__new__(kind)
    for name, value in os_fields.items():
        if value is not None:  # Leave an OSError's empty fields unset, or its message would show "None".
            _OS_FIELDS[name].__set__(error, value)
    return error


class LedgerError(SandberthError):
    """The accounting is inconsistent, which is always a bug and never caused by input."""
