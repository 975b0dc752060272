"""Decides whether the first apply of a guarded object needs a separate plan.

On an empty state and without imports, a plan finds nothing to approve. It only lets the runner redact the values that
it marks as sensitive. A false match in a comment or a string therefore only costs the plan.
"""

from __future__ import annotations

import json
import re

from captf_controllers.runner.plan.provider_table import PUBLIC_DATA_SOURCES
from captf_controllers.runner.terraform.workspace import Workspace, configuration_texts

_SENSITIVE = re.compile(
    r"sensitive|password|passphrase|secret|ssm_parameter"
    # These blocks can print any value.
    r"|\bprovisioner\b|\baction_trigger\b"
    # Only the provider's schema shows which arguments and which attributes of a data source are sensitive.
    r'|(?:token|credential|connection_string|kube_?config|_key|_data)\w{0,64}"?[ \t]*[=:]'
    rf'|(?:^|\*/)[ \t]*data\b(?![ \t]*"(?:{"|".join(PUBLIC_DATA_SOURCES)})")|"data"\s*:',
    re.MULTILINE,
)


def needs_first_plan(module: str, workspace: Workspace) -> bool:
    """Return whether a plan of the module might import a resource from the spec, or have a sensitive value."""
    main = json.loads((workspace.root / "main.tf.json").read_bytes())
    from_secret = any(declaration.get("sensitive") for declaration in main.get("variable", {}).values())
    texts = configuration_texts(module, workspace)
    return "import" in main or from_secret or any(map(_SENSITIVE.search, texts))
