"""Parses labels and tolerations as people type them for kubectl. Several are separated by commas."""

import re

_EFFECTS = {each.lower(): each for each in ("NoSchedule", "PreferNoSchedule", "NoExecute")}
_TOLERATION = re.compile(r"([\w./-]+)(?:=([\w.-]*))?(?::(\w+))?", re.ASCII)


def parse_labels(text: str) -> dict[str, str]:
    """Return the labels of KEY=VALUE,... Raises ValueError: a nodeSelector supports only equality."""
    pairs = [each.strip().partition("=") for each in text.split(",") if each.strip()]
    if any(not key or not equals or key.endswith("!") or value.startswith("=") for key, equals, value in pairs):
        raise ValueError(f"{text!r} is not KEY=VALUE, several separated by commas")
    return {key.strip(): value.strip() for key, _, value in pairs}


def parse_tolerations(text: str) -> list[dict[str, str]]:
    """Return the tolerations for the taints KEY[=VALUE][:EFFECT],... Raises ValueError."""
    return [_toleration(each.strip()) for each in text.split(",") if each.strip()]


def _toleration(text: str) -> dict[str, str]:
    found = _TOLERATION.fullmatch(text)
    if found is None or (found[3] and found[3].lower() not in _EFFECTS):
        effects = ", ".join(_EFFECTS.values())
        raise ValueError(f"{text!r} is not KEY[=VALUE][:EFFECT], where the effect is one of {effects}")
    key, value, effect = found.groups()
    comparison = {"operator": "Exists"} if value is None else {"operator": "Equal", "value": value}
    return {"key": key, **comparison, **({"effect": _EFFECTS[effect.lower()]} if effect else {})}
