"""Writing Terraform's native syntax."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.reading.source import read_utf8
from captf_controllers.authoring.reading.syntax import Node


def source_text(value: Node) -> str:
    """Return the source text of a variable's argument in the native syntax."""
    try:
        text = read_utf8(value.place.file)[value.span[1] : value.span[2]].decode().replace("\r\n", "\n")
    except UnicodeDecodeError:
        raise AuthoringError(f"{value.place}: The file is not valid UTF-8. Save it as UTF-8.") from None
    if value.place.file.suffix != ".json":
        return text
    # In the JSON syntax, a type is a string, and the strings in the other arguments are not templates.
    return str(json.loads(text)) if value.name == "type" else quoted(json.loads(text))


def quoted(value: object) -> str:
    """Return a JSON value as a literal, in which no string is a template."""
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")


def format_block(header: str, *groups: Mapping[str, str]) -> str:
    """Format a block. The arguments of each group are aligned, and a blank line separates the groups."""
    paragraphs = []
    for group in filter(None, groups):
        width = max(map(len, group))
        paragraphs.append("".join(f"  {name:<{width}} = {value}\n" for name, value in group.items()))
    return f"{header} {{\n" + "\n".join(paragraphs) + "}\n"


def format_file(comment: str, blocks: Iterable[str]) -> str:
    """Format a file that starts with a comment."""
    return "\n".join([f"# {comment}\n", *blocks])
