"""Generate the manifests that install an operator, from the declarations of its handlers. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Final

from captf_runtime import objects
from captf_runtime.objects import Kind, Object, Selector
from captf_runtime.operator import condition_record
from captf_runtime.operator.admission import Hook
from captf_runtime.operator.registration import Registration
from captf_runtime.operator.versions import Versions
from captf_runtime.resources import Resource
from captf_runtime.resources.conversion import RETURNED_CONDITIONS
from captf_runtime.webhook.certificate import CONFIGURATIONS

_PORTS: Final = {"metrics": 8080, "health": 9440, "webhook": 9443}
_SELECTOR_OPERATORS: Final = {"in": "In", "notin": "NotIn", "exists": "Exists", "absent": "DoesNotExist"}


@dataclass(frozen=True, slots=True)
class Installation:
    """One installation of an operator.

    Attributes:
        namespace: The namespace that the operator runs in.
        watch_namespaces: The namespaces that it watches. Empty means all namespaces.
        rbac_rules: Additional rules for the watched namespaces.
        cluster_rbac_rules: Additional cluster-wide rules.
    """

    name: str
    namespace: str
    watch_namespaces: Sequence[str]
    selector: Selector
    registrations: Collection[Registration]
    hooks: Collection[Hook]
    versions: Collection[Versions]
    rbac_rules: Sequence[Object]
    cluster_rbac_rules: Sequence[Object]

    @property
    def webhook_name(self) -> str:
        """The name of the webhook's Service, Secret and configurations."""
        return f"{self.name}-webhook"

    @property
    def has_webhooks(self) -> bool:
        """Whether the operator serves admission or conversion webhooks."""
        return bool(self.hooks or self.versions)


def manifest(kind: Kind, name: str, namespace: str = "", **content: Any) -> Object:
    """Return an object with the given top-level fields."""
    metadata = {"name": name, "namespace": namespace} if kind.namespaced else {"name": name}
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, **content}


def crds(installation: Installation) -> Iterator[Object]:
    """Yield the CRD of each reconciled `Resource`, with all of its versions."""
    by_hub: dict[Kind, Versions] = {versions.hub: versions for versions in installation.versions}
    for kind in (registration.kind for registration in installation.registrations):
        if versions := by_hub.get(kind):
            crd = versions.hub.crd(*versions.spokes)
            webhook = {
                "conversionReviewVersions": ["v1"],
                "clientConfig": _client_config(installation, versions.path),
            }
            crd["spec"]["conversion"] = {"strategy": "Webhook", "webhook": webhook}
            yield _with_condition_record(crd, versions.hub)
        elif isinstance(kind, Resource):
            yield _with_condition_record(kind.crd(), kind)


def _with_condition_record(crd: Object, reconciled: Resource[Any, Any]) -> Object:
    """Add the field `RETURNED_CONDITIONS` to each version of a CRD, if the handler can return conditions."""
    for version in crd["spec"]["versions"] if reconciled.declares_conditions else ():
        if status := version["schema"]["openAPIV3Schema"]["properties"].get("status"):
            status["properties"][RETURNED_CONDITIONS] = deepcopy(condition_record.SCHEMA)
            if fields := status["properties"].get("conditions", {}).get("items", {}).get("properties"):
                fields[RETURNED_CONDITIONS] = deepcopy(condition_record.SCHEMA)
    return crd


def _rule(kind: Kind, *verbs: str, **more: Any) -> Object:
    return {"apiGroups": [kind.group], "resources": [kind.plural], "verbs": sorted(verbs), **more}


def _handler_rules(registrations: Collection[Registration]) -> Iterator[tuple[bool, Object]]:
    """Yield the RBAC rules that the operator's registered functions need.

    Each comes with whether it can be limited to the watched namespaces.
    """
    verbs: dict[Kind, set[str]] = defaultdict(set)
    for each in registrations:
        kind = each.kind
        for kinds, needed in (
            ([kind], "get list watch patch" if each.finalizer else "get list watch"),
            (each.reads, "list watch"),
            (each.owns, "get list watch create patch delete"),
            (each.writes, "get list create update patch delete"),
        ):
            for other in kinds:
                verbs[other].update(needed.split())
        if each.has_status:
            yield kind.namespaced, _rule(kind, "patch", resources=[f"{kind.plural}/status"])
        # The admission plugin OwnerReferencesPermissionEnforcement requires it for blockOwnerDeletion.
        if each.owns:
            yield kind.namespaced, _rule(kind, "update", resources=[f"{kind.plural}/finalizers"])
    yield from ((kind.namespaced, _rule(kind, *granted)) for kind, granted in verbs.items())
    if registrations:  # The events of a cluster-scoped object are stored outside the watched namespaces.
        yield all(each.kind.namespaced for each in registrations), _rule(objects.EVENTS_V1, "create", "patch")


def rbac(installation: Installation) -> Iterator[Object]:
    """Yield the ServiceAccount, its roles and their bindings."""
    name, namespace, watched = installation.name, installation.namespace, installation.watch_namespaces
    rules: dict[str, list[Object]] = defaultdict(list)  # By namespace. The ClusterRole has the key "".
    for namespaced, rule in (
        *_handler_rules(installation.registrations),
        *((True, each) for each in installation.rbac_rules),
        *((False, each) for each in installation.cluster_rbac_rules),
    ):
        for scope in watched if namespaced and watched else [""]:
            rules[scope].append(rule)
    rules[namespace] += [
        _rule(objects.LEASE, "create"),
        _rule(objects.LEASE, "get", "update", resourceNames=[name]),
    ]
    if watched and namespace not in watched:
        rules[namespace].append(_rule(objects.EVENTS_V1, "create", "patch"))  # For leader election events.
    if installation.has_webhooks:
        own = [installation.webhook_name]
        rules[namespace] += [
            _rule(objects.SECRET, "create"),
            _rule(objects.SECRET, "get", "update", resourceNames=own),
        ]
        rules[""] += [_rule(kind, "get", "update", resourceNames=own) for kind in CONFIGURATIONS]
    if converted := [versions.hub.resource for versions in installation.versions]:
        rules[""].append(_rule(objects.CUSTOM_RESOURCE_DEFINITION, "get", "update", resourceNames=converted))
    yield manifest(objects.SERVICE_ACCOUNT, name, namespace)
    # The suffix keeps an operator that is called `view` from replacing the ClusterRole of Kubernetes.
    role_name = f"{name}-operator"
    subject = {"kind": "ServiceAccount", "name": name, "namespace": namespace}
    for scope in sorted(rules):
        role = objects.ROLE if scope else objects.CLUSTER_ROLE
        binding = objects.ROLE_BINDING if scope else objects.CLUSTER_ROLE_BINDING
        yield manifest(role, role_name, scope, rules=rules[scope])
        reference = {"apiGroup": role.group, "kind": role.kind, "name": role_name}
        yield manifest(binding, role_name, scope, roleRef=reference, subjects=[subject])


def deployment(installation: Installation, image: str) -> Object:
    """Return a Deployment with two replicas that meets the restricted Pod Security Standard."""
    name = installation.name
    ports = {
        server: port for server, port in _PORTS.items() if installation.has_webhooks or server != "webhook"
    }
    container = {
        "name": name,
        "image": image,
        "args": [
            "run",
            f"--operator-namespace={installation.namespace}",
            *(f"--watch-namespace={namespace}" for namespace in installation.watch_namespaces),
            *(f"--{server}=:{port}" for server, port in ports.items()),
        ],
        "ports": [{"name": server, "containerPort": port} for server, port in ports.items()],
        "livenessProbe": {"httpGet": {"path": "/healthz", "port": "health"}, "initialDelaySeconds": 15},
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": "health"}},
        "resources": {"requests": {"cpu": "50m", "memory": "96Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "runAsNonRoot": True,
            "runAsUser": 65532,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    pod = {
        "metadata": {"labels": _labels(name)},
        "spec": {"serviceAccountName": name, "containers": [container]},
    }
    spec = {"replicas": 2, "selector": {"matchLabels": _labels(name)}, "template": pod}
    return manifest(objects.DEPLOYMENT, name, installation.namespace, spec=spec)


def _labels(name: str) -> Object:
    return {"app.kubernetes.io/name": name}


def webhooks(installation: Installation) -> Iterator[Object]:
    """Yield the webhook Service and the configurations. The running operator injects the CA bundle."""
    spec = {"selector": _labels(installation.name), "ports": [{"port": 443, "targetPort": "webhook"}]}
    yield manifest(objects.SERVICE, installation.webhook_name, installation.namespace, spec=spec)
    for verb, kind in zip(("mutate", "validate"), CONFIGURATIONS, strict=True):
        entries = [_webhook(installation, hook) for hook in installation.hooks if hook.verb == verb]
        yield manifest(kind, installation.webhook_name, webhooks=entries)


def _client_config(installation: Installation, path: str) -> Object:
    return {"service": {"name": installation.webhook_name, "namespace": installation.namespace, "path": path}}


def _webhook(installation: Installation, hook: Hook) -> Object:
    kind = hook.kind
    rule = {"apiGroups": [kind.group], "apiVersions": [kind.version], "resources": [kind.plural]}
    webhook: Object = {
        "name": f"{hook.verb}{hook.suffix}.{kind.resource}.{installation.webhook_name}",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": _client_config(installation, hook.path),
        "rules": [rule | {"operations": [*hook.operations]}],
    }
    namespaces = {"In": [*installation.watch_namespaces] if kind.namespaced else []}
    if not isinstance(kind, Resource):
        # An unavailable webhook for Pods or Secrets must not keep the operator or the cluster from recovering.
        namespaces["NotIn"] = [installation.namespace, "kube-system"]
    if expressions := [
        {"key": "kubernetes.io/metadata.name", "operator": operator, "values": values}
        for operator, values in namespaces.items()
        if values
    ]:
        webhook["namespaceSelector"] = {"matchExpressions": expressions}
    if expressions := [
        {"key": each.key, "operator": _SELECTOR_OPERATORS[each.operator], "values": [*each.values]}
        for each in installation.selector.requirements
    ]:
        webhook["objectSelector"] = {"matchExpressions": expressions}
    return webhook
