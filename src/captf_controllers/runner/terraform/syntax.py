"""The syntax of comments and strings in the files and the output of Terraform and OpenTofu."""

from __future__ import annotations

import json

#: The pattern of a comment in HCL. A block comment that is not closed ends with the text.
HCL_COMMENT = r"(?:#|//)[^\n]*|/\*(?s:.*?)(?:\*/|\Z)"

# Go's JSON encoder escapes these five characters to make its output safe in HTML.
_HTML = {ord(character): f"\\u{ord(character):04x}" for character in "<>&\u2028\u2029"}


def quoted(text: str) -> str:
    """Encode a JSON string with the same escapes as Terraform and OpenTofu."""
    return json.dumps(text, ensure_ascii=False).translate(_HTML)
