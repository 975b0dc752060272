"""Substitutes the variables of the published cluster templates, as `clusterctl generate cluster` does."""

from __future__ import annotations

import re

import yaml
from hack import release

from captf_runtime.objects import Object

FLAVORS = [name for name in release.TEMPLATES if name.startswith("cluster-template")]


def generate(name: str, variables: dict[str, str]) -> list[Object]:
    return substitute(release.template(name), variables)


def substitute(text: str, variables: dict[str, str]) -> list[Object]:
    """Return a template's objects. A variable without a value or a default is replaced by its name."""
    text = re.sub(
        r"\$\{(\w+)/([^/]+)/([^}]*)\}",
        lambda found: variables.get(found[1], "").replace(found[2], found[3], 1),
        text,
    )
    count = 1
    while count:
        text, count = re.subn(
            r"\$\{(\w+)(?::=([^${}]*))?\}", lambda found: variables.get(found[1], found[2] or found[1]), text
        )
    return list(yaml.safe_load_all(text))


def by_kind(name: str) -> dict[str, Object]:
    return {obj["kind"]: obj for obj in generate(name, {})}


def bootstrap_configs(**variables: str) -> tuple[Object, Object]:
    """Return the bootstrap configurations of the control plane and the workers."""
    specs = {obj["kind"]: obj.get("spec", {}) for obj in generate("cluster-template-vms.yaml", variables)}
    return specs["KubeadmControlPlane"]["kubeadmConfigSpec"], specs["KubeadmConfigTemplate"]["template"][
        "spec"
    ]
