"""Reads YAML as kubectl does.

Unlike PyYAML's loaders, kubectl reads `22:30`, `2026-01-01` and `=` as strings, `1e3` and `0o17` as numbers, and `y`
and `n` as booleans.
"""

from __future__ import annotations

import base64
import json
import re
from typing import TYPE_CHECKING, Any, Final

import yaml
from yaml.composer import Composer
from yaml.constructor import SafeConstructor

if TYPE_CHECKING:
    from yaml import SafeLoader as _SafeLoader
else:
    # kubectl's parser is a port of libyaml. Unlike the pure Python parser, both accept a tab between tokens.
    _SafeLoader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

_TAG: Final = "tag:yaml.org,2002:"
_TRUE: Final = ("y", "Y", "yes", "Yes", "YES", "true", "True", "TRUE", "on", "On", "ON")
_FALSE: Final = ("n", "N", "no", "No", "NO", "false", "False", "FALSE", "off", "Off", "OFF")
_KEYWORDS: Final = {
    **dict.fromkeys(_TRUE, True),
    **dict.fromkeys(_FALSE, False),
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
}
_INTEGER: Final = re.compile(
    r"[-+]?(0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+|(?P<octal>0[0-7]+)|0|[1-9][0-9]*)"
)
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")


class KubectlLoader(_SafeLoader):
    """Reads the values of a manifest."""

    yaml_implicit_resolvers = {  # noqa: RUF012 - PyYAML defines this class attribute
        "<": [(f"{_TAG}merge", re.compile("<<$"))],
        None: [("!plain", re.compile(""))],
    }


class _KubeconfigLoader(KubectlLoader, Composer):
    """Reads a kubeconfig, whose values are names and tokens, and so keep their spelling.

    The nodes are composed in Python, where deep nesting raises a `RecursionError` instead of overflowing the stack.
    """

    def __init__(self, data: bytes) -> None:
        KubectlLoader.__init__(self, data)
        Composer.__init__(self)


def read_documents(content: str | bytes) -> list[Any]:
    """Return the documents that are not empty, as JSON values. All keys are strings.

    Raises:
        yaml.YAMLError: The content is not valid YAML.
    """
    documents = [each for each in yaml.load_all(content, KubectlLoader) if each is not None]
    converted: list[Any] = json.loads(json.dumps(documents, default=str))
    return converted


def read_kubeconfig(data: bytes) -> Any:
    """Return the first document, or None. kubectl does not read the rest of a kubeconfig.

    Raises:
        yaml.YAMLError: The content is not valid YAML.
        RecursionError: The content is nested too deeply.
    """
    loader = _KubeconfigLoader(data)
    return loader.construct_document(Composer.get_node(loader)) if Composer.check_node(loader) else None


def _plain(_loader: KubectlLoader, node: yaml.ScalarNode) -> object:
    """Return the value of a scalar that has neither quotes nor a tag."""
    text: str = node.value
    if text in _KEYWORDS:
        return _KEYWORDS[text]
    digits = text if text.startswith("_") else text.replace("_", "")
    if integer := _INTEGER.fullmatch(digits):
        return int(digits, 8 if integer["octal"] else 0)
    if _FLOAT.fullmatch(digits) and abs(number := float(digits)) != float("inf"):
        return int(number) if number.is_integer() else number
    return text


def _plain_as_spelled(loader: KubectlLoader, node: yaml.ScalarNode) -> object:
    """Return the value of a plain scalar, unless the conversion could change a name such as `007` or `n`."""
    value = _plain(loader, node)
    if isinstance(value, bool):
        return value if len(node.value) > 1 else node.value
    return value if value is None or str(value) == node.value else node.value


def _binary_text(_loader: KubectlLoader, node: yaml.ScalarNode) -> str:
    return base64.b64decode(node.value).decode(errors="replace")


KubectlLoader.add_constructor("!plain", _plain)
KubectlLoader.add_constructor(f"{_TAG}merge", _plain)  # `<<` as a value
KubectlLoader.add_constructor(f"{_TAG}binary", _binary_text)
_KubeconfigLoader.add_constructor("!plain", _plain_as_spelled)
_KubeconfigLoader.add_multi_constructor(
    "", lambda loader, _tag, node: SafeConstructor.construct_scalar(loader, node)
)
