"""Parses label options."""

import typer


def labels_of(value: str) -> dict[str, str]:
    """Return the labels of KEY=VALUE,... Raises BadParameter: a nodeSelector supports only equality."""
    pairs = [each.partition("=") for each in value.split(",") if each]
    if any(not key or not equals or key.endswith("!") or text.startswith("=") for key, equals, text in pairs):
        raise typer.BadParameter(f"{value!r} is not KEY=VALUE, several separated by commas")
    return {key: text for key, _, text in pairs}
