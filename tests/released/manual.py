"""Tells which lines of the public interface the manual shows. Only those are recorded at a release."""

import re

# The manual offers these kinds as a whole, such as every option and every field. Of the others, the product has more
# than it shows: attributes of the client's classes, labels and annotations, and the variables that it reads.
PARTLY_SHOWN = ("python ", "name ", "environment ")
PAGES_FOR_MAINTAINERS = {"architecture.md", "testing.md"}
CODE = re.compile(r"^```.*?^```|`[^`\n]+`|^    [^\n]+", re.MULTILINE | re.DOTALL)
# The manual shows these without spelling them: a `with` block or a loop, and the annotations that guard new fields.
IMPLIED = re.compile(r"\.__\w+__$|/requires-[\w-]+-field$")


def shown_by_manual(interface, checkout):
    """Return the part of an interface that the user's pages and examples in a checkout show."""
    words = {_without_case(word) for word in _words(_code_of_manual(checkout))}
    return {line: facts for line, facts in interface.items() if _is_shown(line, words)}


def _is_shown(line, words):
    if not line.startswith(PARTLY_SHOWN) or IMPLIED.search(line):
        return True
    function, is_parameter, _ = line.partition("(")
    if is_parameter and not _is_shown(function, words):
        return False
    own_name = _words(line)[-1]
    return _without_case(own_name) in words


def _code_of_manual(checkout):
    pages = [checkout / "README.md", *(checkout / "docs").rglob("*.md")]
    texts = [page.read_text() for page in pages if page.name not in PAGES_FOR_MAINTAINERS]
    examples = [file.read_text() for file in (checkout / "docs/examples").rglob("*.py")]
    return "\n".join([*CODE.findall("\n".join(texts)), *examples])


def _words(text):
    return re.findall(r"\w[\w-]*", text)


def _without_case(word):
    """The client has a Sandbox's fields in snake_case, and the manual lists them in camelCase."""
    return word.replace("_", "").lower()
