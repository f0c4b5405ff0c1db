"""Keeps the kubelet from altering text. It expands $(NAME) and $$ in a container's `command`, `args` and `env`."""

import re
from typing import Annotated

from pydantic import ValidatorFunctionWrapHandler, WrapValidator

# Some kubelets also break a character that is not ASCII after a lone "$", as in "$€", and the container cannot start.
_ALTERED = re.compile(r"\$[$(]|\$[^\x00-\x7f]")


class Escaped(str):
    """Text that is already in the kubelet's syntax, such as a manifest's, and must not be escaped again."""

    __slots__ = ()


def literal(text: str) -> str:
    """Escape a value for a `template` or a list as `env`, where Kubernetes expands $(NAME) and $$.

    Other fields do not need it, and accept its result. Do not use it for `exec` or `process`, which expand nothing.
    """
    if isinstance(text, Escaped) or not _ALTERED.search(text):
        return text
    return Escaped(text.replace("$", "$$"))


def _validate_and_escape(value: object, validate: ValidatorFunctionWrapHandler) -> str:
    text: str = validate(value)
    return text if isinstance(value, Escaped) else literal(text)


# A string that validation escapes, so that the program gets it as the caller has written it.
Verbatim = Annotated[str, WrapValidator(_validate_and_escape)]
