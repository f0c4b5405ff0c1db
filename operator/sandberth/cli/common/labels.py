"""Parses the options for labels and tolerations."""

from typing import Annotated

import typer

from sandberth.kube.shorthand import parse_labels, parse_tolerations

NodeSelector = Annotated[
    list[str] | None,
    typer.Option("--node-selector", metavar="KEY=VALUE", help="A label that the node must have. Repeatable."),
]
Tolerations = Annotated[
    list[str] | None,
    typer.Option(
        "--toleration", metavar="TAINT", help="A taint to tolerate: KEY, KEY=VALUE or KEY=VALUE:EFFECT. Repeatable."
    ),
]


def labels_of(value: str) -> dict[str, str]:
    try:
        return parse_labels(value)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


def tolerations_of(values: list[str] | None) -> list[dict[str, str]]:
    try:
        return parse_tolerations(",".join(values or ()))
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--toleration") from error
