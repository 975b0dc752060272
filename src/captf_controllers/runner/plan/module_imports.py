"""Rejects `import` blocks in the module, which Terraform accepts from version 1.16.

CAPTF guards a resource that `spec.imports` takes over: changing or replacing it needs approval. The manager cannot
see an `import` block in the image, so such a block would bypass the guard.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from captf_controllers.runner.plan.summary import Plan
from captf_controllers.runner.terraform.layout import LayoutError
from captf_controllers.runner.terraform.workspace import Workspace, configuration_texts
from captf_controllers.text import join_limited

# This matches every block, and also its text in a comment.
_IMPORT = re.compile(r'\bimport[ \t]*(?:\{|/\*)|"import"\s*:')


def may_import(module: str, workspace: Workspace) -> bool:
    """Return whether the module, or a module that it calls, might have an `import` block. Only a plan can show that."""
    return any(map(_IMPORT.search, configuration_texts(module, workspace)))


def reject_module_imports(plan: Plan, root: Path) -> None:
    """Raise `LayoutError` if the plan imports a resource that the root module does not import."""
    requested = {block["to"] for block in json.loads((root / "main.tf.json").read_bytes()).get("import", ())}
    if others := [
        change.name for change in plan.resources if change.imported and change.name not in requested
    ]:
        raise LayoutError(
            f"the module has an import block for {join_limited(others, 200)}, so nothing was applied; remove the "
            "block from the module and list the resource in spec.imports"
        )
