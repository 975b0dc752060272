"""Install an operator from its manifests and run it during a test, with only the permissions of its ServiceAccount."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from os import PathLike

from captf_runtime.client import AlreadyExists, ApiError, Client
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import (
    CONFIG_MAP,
    CUSTOM_RESOURCE_DEFINITION,
    NAMESPACE,
    SUBJECT_ACCESS_REVIEW,
    Kind,
    Object,
    name_of,
    namespace_of,
)
from captf_runtime.operator import Operator
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.crd_files import read_crds
from captf_runtime.testing.waiting import eventually
from captf_runtime.webhook import AdmissionResponse, WebhookCertificate, WebhookServer
from captf_runtime.webhook.certificate import CONFIGURATIONS, client_configs

_HOSTS = ["127.0.0.1"]


@contextmanager
def running_operator(
    server: ApiServer,
    operator: Operator,
    *,
    clock: Clock = SYSTEM_CLOCK,
    crds: Iterable[str | PathLike[str] | Object] = (),
) -> Iterator[None]:
    """Run an operator in this process. Inside the block it is the leader, and the API server calls its webhooks.

    Watched namespaces that do not exist are created.

    Args:
        server: The API server. It enforces the operator's permissions if it was created with `rbac=True`.
        operator: The operator to install and run.
        clock: The clock of requeues, retries, timers and `run.clock`. Pass a `VirtualClock` to control them.
        crds: Existing CRDs, as YAML or JSON files, folders of such files, or dicts. Each replaces the generated CRD of
            the same name. If the operator converts that kind, the CRD gets the operator's conversion webhook.

    Raises:
        TypeError, ValueError: `crds` is not a list, or an entry of it is unreadable or contains no CRD.
        RuntimeError: The operator failed, or did not stop in time.
    """
    user = f"system:serviceaccount:{operator.namespace}:{operator.name}"
    webhook_name, stop = f"{operator.name}-webhook", threading.Event()
    with (
        Client.from_config(kubeconfig=server.kubeconfig()) as admin,
        Client.from_config(kubeconfig=server.kubeconfig(user=user), user_agent=operator.name) as client,
        ThreadPoolExecutor(1) as thread,
    ):
        generated = operator.manifests(image="none")
        conversions = {
            name_of(obj): each for obj in generated if (each := obj.get("spec", {}).get("conversion"))
        }
        manifests = _with_existing_crds(generated, read_crds(crds))
        # A CRD with a conversion webhook is installed later, when the port of the webhook server is known.
        converted = [obj for obj in manifests if name_of(obj) in conversions]
        _install(server, admin, [obj for obj in manifests if obj not in converted])
        eventually(lambda: all(_is_effective(admin, user, role) for role in manifests if role.get("rules")))
        manager = operator.manager(client, handler_clock=clock)
        webhooks = None
        if operator.has_webhooks:
            webhooks = operator.serve(manager, "127.0.0.1:0", operator.namespace, _HOSTS)
        running = thread.submit(manager.run, stop)
        try:
            with ExitStack() as redirects:
                eventually(lambda: webhooks is None or webhooks.ready.is_set() or running.done())
                if webhooks and not running.done():
                    certificate = WebhookCertificate(admin, operator.namespace, webhook_name, hosts=_HOSTS)
                    certificate.reconcile()
                    for crd in converted:
                        crd["spec"]["conversion"] = conversions[name_of(crd)]
                        _point_at(crd, webhooks, certificate.ca_bundle)
                        server.apply_definition(crd)
                    for kind in CONFIGURATIONS:
                        configuration = admin.get(kind, webhook_name)
                        if configuration.get("webhooks"):
                            _point_at(configuration, webhooks, certificate.ca_bundle)
                            redirects.enter_context(_activated(admin, kind, configuration, webhooks))
                eventually(lambda: manager.is_leader or running.done())
                if not running.done():
                    yield
        finally:
            stop.set()
            if running.result():
                raise RuntimeError(
                    f"operator {operator.name}: {manager.failures or 'it did not stop in time'}"
                )


def _with_existing_crds(generated: list[Object], existing: list[Object]) -> list[Object]:
    replaced = {(crd["kind"], name_of(crd)) for crd in existing}
    return [*existing, *(obj for obj in generated if (obj["kind"], name_of(obj)) not in replaced)]


def _install(server: ApiServer, admin: Client, manifests: list[Object]) -> None:
    for namespace in {namespace_of(obj) for obj in manifests} - {""}:
        with suppress(AlreadyExists):
            admin.create(NAMESPACE, {"metadata": {"name": namespace}})
    for obj in manifests:
        if obj["kind"] == CUSTOM_RESOURCE_DEFINITION.kind:
            server.apply_definition(obj)
        elif obj["kind"] not in ("Deployment", "Service", "Namespace"):
            kind = admin.kind(obj["apiVersion"], obj["kind"])
            try:
                admin.create(kind, obj)
            except AlreadyExists:  # The test restarts the operator.
                admin.patch(kind, name_of(obj), obj, namespace_of(obj))


def _is_effective(admin: Client, user: str, role: Object) -> bool:
    """Return whether the authorizer has seen a role and its binding."""
    rule = role["rules"][0]
    resource, _, subresource = rule["resources"][0].partition("/")
    attributes = {
        "group": rule["apiGroups"][0],
        "resource": resource,
        "subresource": subresource,
        "verb": rule["verbs"][0],
        "namespace": namespace_of(role),
        "name": rule.get("resourceNames", [""])[0],
    }
    review = admin.create(SUBJECT_ACCESS_REVIEW, {"spec": {"user": user, "resourceAttributes": attributes}})
    return bool(review["status"]["allowed"])


def _point_at(obj: Object, server: WebhookServer, ca_bundle: str) -> None:
    """Replace the Service references of a webhook configuration or a CRD with the URL of the local server."""
    for config in client_configs(obj):
        config |= {"url": server.url + config.pop("service")["path"], "caBundle": ca_bundle}


@contextmanager
def _activated(admin: Client, kind: Kind, configuration: Object, server: WebhookServer) -> Iterator[None]:
    """Update a webhook configuration for the duration of the block, and delete it afterwards.

    The API server picks up both changes asynchronously. An additional probe webhook shows when it has done so.
    """
    name, webhooks = name_of(configuration), configuration["webhooks"]
    called, labels = threading.Event(), {name: kind.plural}

    def handle_probe(_: object) -> AdmissionResponse:
        called.set()
        return AdmissionResponse.deny("this request is a probe")

    def is_active() -> bool:
        called.clear()
        with suppress(ApiError):
            admin.create(
                CONFIG_MAP, {"metadata": {"name": name, "labels": labels}}, "kube-system", dry_run=True
            )
        return called.is_set()

    server.register(f"/{kind.plural}", handle_probe)
    probe = webhooks[0] | {
        "name": f"probe.{name}.test",
        "clientConfig": webhooks[0]["clientConfig"] | {"url": f"{server.url}/{kind.plural}"},
        "namespaceSelector": {},
        "objectSelector": {"matchLabels": labels},
        "rules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["*"]}
        ],
    }
    admin.update(kind, configuration | {"webhooks": [probe, *webhooks]})
    eventually(is_active)
    yield
    admin.delete(kind, name, propagation_policy="Background")
    eventually(lambda: not is_active())
