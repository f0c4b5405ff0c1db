"""Finds the breaking changes between the released public interface and the current one.

An interface maps lines to facts: "crd Sandbox spec.image" -> {"type": ["string"], "maxLength": 1024}. Lines and facts
may be added. Inputs may accept more values but never fewer, and outputs must keep their type.
"""

import json

# WIDER maps each type to the types that accept all of its values.
WIDER = {"integer": {"number", "text"}, "number": {"text"}, "path": {"text"}}


def breaks(released, now):
    """Return the breaking changes, in the order of the released interface's lines."""
    found = []
    for line, facts in released.items():
        if line not in now:
            found.append(f"{line} is gone")
            continue
        for fact in dict.fromkeys([*facts, *now[line]]):
            before = facts.get(fact)
            after = now[line].get(fact)
            if not RULES.get(fact, _is_kept)(before, after):
                found.append(f"{line}: {fact} was {json.dumps(before)}, is {json.dumps(after)}")
    return found


def _is_kept(before, after):
    return before is None or before == after


def _is_same(before, after):
    return before == after


def _is_kept_or_free(before, after):
    return after is None or before == after


def _has_all(before, after):
    return set(before or ()) <= set(after or ())


def _has_no_more(before, after):
    return set(after or ()) <= set(before or ())


def _gives_no_more(before, after):
    """Return whether an output has no new types. None means that the type is unknown."""
    return before is None or (after is not None and set(after) <= set(before))


def _takes_all(before, after):
    """Return whether an input still accepts every type that it did. None means any type."""
    if after is None:
        return True
    return before is not None and all(each in after or WIDER.get(each, set()) & set(after) for each in before)


def _begins_alike(before, after):
    return (after or [])[: len(before or [])] == (before or [])


def _is_no_higher(before, after):
    return after is None or (before is not None and after <= before)


def _is_no_lower(before, after):
    return after is None or (before is not None and after >= before)


RULES = {
    "default": _is_same,
    "format": _is_kept_or_free,
    "pattern": _is_kept_or_free,
    "rules": _has_no_more,
    "type": _takes_all,
    "enum": _takes_all,
    "required": _has_no_more,
    "positional": _begins_alike,
    # "gives" lists the types that an output, such as a function's result, can have. A new release must not add a type
    # to that list.
    "gives": _gives_no_more,
    **dict.fromkeys(("labels", "names", "environment", "bases"), _has_all),
    **dict.fromkeys(("minimum", "minLength", "minItems", "minProperties"), _is_no_higher),
    **dict.fromkeys(("maximum", "maxLength", "maxItems", "maxProperties"), _is_no_lower),
}
