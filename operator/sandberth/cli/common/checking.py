"""Validates the values of command-line options, so that an error message names the option."""

from collections.abc import Callable

import typer


def checked_by(parse: Callable[[str], object]) -> Callable[[str], str]:
    """Return an option callback that reports errors of `parse` with the option's name."""

    def check(value: str) -> str:
        try:
            parse(value)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from error
        return value

    return check
