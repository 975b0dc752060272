"""Prepares the `import` blocks of the generated root module for an operation."""

from __future__ import annotations

import json
from pathlib import Path

from captf_controllers.runner.plan.resource_types import block_of

_BUILT_IN_PROVIDER = "terraform.io/builtin/terraform"


def prepare_import_blocks(main_file: Path, operation: str, mirror: Path) -> None:
    """Declare the providers of the imports for an apply or a plan, and remove the imports for any other operation.

    A destroy or a refresh would import existing resources without an approval.

    Args:
        mirror: The image's provider mirror, which need not exist.
    """
    if not main_file.exists() or b'"import"' not in (text := main_file.read_bytes()):
        return
    main = json.loads(text)
    if operation not in ("apply", "plan"):
        main.pop("import", None)
    # OpenTofu takes the prefix of an imported type as the name of a provider that the root module requires.
    # Without a declaration, `init` looks for that name in the namespace `hashicorp`.
    for block in main.get("import", ()):
        name = block_of(block["to"])[0].partition("_")[0]
        required = main.setdefault("terraform", {}).setdefault("required_providers", {})
        if name not in required:
            required[name] = {"source": _provider_address(name, mirror)}
    main_file.write_text(json.dumps(main))


def _provider_address(name: str, mirror: Path) -> str:
    """Return the address of the image's provider with this name.

    The image may have none, for example if `google-beta` manages a resource of the type `google_compute_network`.
    The result is then the built-in provider, which needs no installation. The import itself always uses the provider
    of its resource.
    """
    addresses = (path.relative_to(mirror) for path in mirror.glob("*/*/*") if path.name == name)
    return min(map(str, addresses), default=_BUILT_IN_PROVIDER)
