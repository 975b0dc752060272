"""Runs the shipped health checks for Argo CD."""

from __future__ import annotations

import yaml
from lupa.lua51 import LuaRuntime
from tests.support.paths import REPOSITORY

from captf_runtime.objects import Object

HEALTH_CHECKS = yaml.safe_load((REPOSITORY / "config/argocd/health-checks.yaml").read_text())["data"]


def argo_health(obj: Object) -> str:
    """Return the result of the documented health check, or Healthy without one. Argo CD runs Lua 5.1."""
    script = HEALTH_CHECKS.get(
        f"resource.customizations.health.{obj['apiVersion'].split('/')[0]}_{obj['kind']}"
    )
    lua = LuaRuntime()
    lua.globals().obj = lua.table_from(obj, recursive=True)
    return lua.execute(script).status if script else "Healthy"
