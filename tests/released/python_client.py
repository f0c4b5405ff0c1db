"""Describes what `import sandberth` offers as lines of the public interface: classes, attributes and parameters.

Class methods and constructors are left out, except those of the two clients, because only the product calls them.
"""

import ast
import inspect
import textwrap
from enum import Enum
from pathlib import Path
from types import FunctionType, NoneType, UnionType
from typing import Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from sandberth import client
from sandberth.kube.resources import sandbox
from sandberth.kube.resources.objects import Condition

# STATUS_CLASSES lists the models that make up `Sandbox.status`.
STATUS_CLASSES = (
    sandbox.SandboxStatus,
    Condition,
    sandbox.NominalSize,
    sandbox.Decision,
    sandbox.DecisionFlags,
    sandbox.Candidate,
)
PROTOCOLS = ("__enter__", "__aenter__", "__iter__", "__aiter__")
# The command line and the adapters use these attributes, so they have no underscore. The manual does not offer them.
INTERNAL = {(client.AsyncClient, "sizing"), (client.AsyncSandbox, "executor")}
ADAPTERS = {
    "frameworks/deepagents.py": "SandberthBackend",
    "frameworks/harbor/environment.py": "SandberthEnvironment",
    "frameworks/inspect_ai/provider.py": "SandberthEnvironment",
}


def python_lines():
    """Yield an interface line for each public class, attribute and parameter of the Python client."""
    for name in client.__all__:
        offered = getattr(client, name)
        if isinstance(offered, FunctionType):
            yield from _callable_lines(f"python {name}", offered)
        elif not inspect.isclass(offered):
            yield f"python {name}", {"type": _alternatives(offered)}
        elif is_typeddict(offered):
            yield f"python {name}", {"required": sorted(offered.__required_keys__)}
            for key, annotation in get_type_hints(offered).items():
                yield f"python {name}.{key}", {"type": _alternatives(annotation)}
        else:
            yield from _class_lines(offered)
    for offered in STATUS_CLASSES:
        yield from _class_lines(offered)


def adapter_lines():
    """Yield the lines of the framework adapters. Their source is parsed, because .venv has no frameworks."""
    for file, name in ADAPTERS.items():
        module = ast.parse((Path(client.__file__).parents[1] / file).read_text())
        (adapter,) = (each for each in module.body if isinstance(each, ast.ClassDef) and each.name == name)
        line = f"python sandberth.{file.removesuffix('.py').replace('/', '.')}.{name}"
        yield line, {"bases": list(map(ast.unparse, adapter.bases))}
        # The frameworks define the methods, and create their environments. Users call only the backend's constructor.
        if name == "SandberthBackend":
            (constructor,) = (each for each in adapter.body if getattr(each, "name", "") == "__init__")
            yield from _parsed_lines(f"{line}.__init__", constructor.args)


def _parsed_lines(line, arguments):
    yield line, {"positional": [each.arg for each in arguments.args[1:]]}
    defaults = [None] * (len(arguments.args) - len(arguments.defaults)) + arguments.defaults + arguments.kw_defaults
    for each, default in [*zip(arguments.args + arguments.kwonlyargs, defaults, strict=True)][1:]:
        yield f"{line}({each.arg})", {} if default is None else {"default": ast.unparse(default)}


def _class_lines(offered):
    line = f"python {offered.__name__}"
    public = [base for base in offered.__mro__[1:] if base.__name__ in client.__all__]
    known = [base for base in offered.__mro__[1:-1] if base in public or base.__module__ in {"builtins", "enum"}]
    yield line, {"bases": [base.__name__ for base in known]}
    if offered in (client.Client, client.AsyncClient):
        yield from _callable_lines(f"{line}()", offered.__init__)
    members = {name: member for each in (*reversed(public), offered) for name, member in vars(each).items()}
    attributes = _attributes([*reversed(public), offered])
    for name, member in members.items():
        if name in PROTOCOLS:
            yield f"{line}.{name}", {}
        elif name.startswith("_") or name in attributes:
            continue
        elif isinstance(member, Enum):
            yield f"{line}.{name}", {"value": member.value}
        elif isinstance(member, property):
            yield f"{line}.{name}", {"gives": _given(get_type_hints(member.fget)["return"])}
        elif isinstance(member, FunctionType):
            yield from _callable_lines(f"{line}.{name}", member)
    for name, annotation in attributes.items():
        if (offered, name) not in INTERNAL:
            yield f"{line}.{name}", {} if annotation is None else {"gives": _given(annotation)}


def _attributes(classes):
    """Return the classes' public attributes with their types, or None for one that only a constructor sets."""
    found = {}
    for each in classes:
        annotated = inspect.get_annotations(each)
        constructor = vars(each).get("__init__")
        if annotated:
            found |= {name: annotation for name, annotation in get_type_hints(each).items() if name in annotated}
        elif isinstance(constructor, FunctionType):
            tree = ast.walk(ast.parse(textwrap.dedent(inspect.getsource(constructor))))
            found |= {
                node.attr: None for node in tree if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            }
    return {name: annotation for name, annotation in found.items() if not name.startswith("_")}


def _callable_lines(line, function):
    """Yield the interface lines for a function or method and for each of its parameters."""
    hints = get_type_hints(function)
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    needed = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_KEYWORD]
    facts = {
        "positional": [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD],
        "required": [each.name for each in needed],
    }
    given = [] if function.__name__ == "__init__" else _given(hints["return"])
    yield (
        line,
        facts | {"gives": [f"await {each}" if inspect.iscoroutinefunction(function) else each for each in given]},
    )
    for each in parameters:
        default = {} if each.default is each.empty else {"default": each.default}
        yield f"{line.removesuffix('()')}({each.name})", {"type": _alternatives(hints[each.name])} | default


def _given(annotation):
    """Return the types of a result. A literal counts only by its type, because new values may be added."""
    return _alternatives(annotation, lambda literal: type(literal).__name__)


def _alternatives(annotation, spelt=repr):
    """Return the members of a union, a literal or an alias of either, as texts that are the same in every Python."""
    if get_origin(annotation) in (Union, UnionType):
        return sorted({text for each in get_args(annotation) for text in _alternatives(each, spelt)})
    if get_origin(annotation) is Literal:
        return sorted(set(map(spelt, get_args(annotation))))
    return [_text(annotation, spelt)]


def _text(annotation, spelt):
    if annotation in (None, NoneType):
        return "None"
    if annotation is Ellipsis:
        return "..."
    name = getattr(get_origin(annotation) or annotation, "__name__", None) or str(annotation).removeprefix("typing.")
    # AwareDatetime is pydantic's name for a datetime with a time zone.
    name = name.replace("AwareDatetime", "datetime")
    inner = ", ".join(" | ".join(_alternatives(each, spelt)) for each in get_args(annotation))
    return f"{name}[{inner}]" if inner else name
