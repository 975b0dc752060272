"""The public Python API. A module or a name becomes public only by being added here."""

#: The names of the provider that docs/embedding.md shows. The rest of their modules is internal.
PROVIDER_NAMES = (
    "captf_controllers.api.kinds:ALL_KINDS",
    "captf_controllers.manager.options:ManagerOptions",
    "captf_controllers.manager.options:problems",
    "captf_controllers.manager.wiring:build_manager",
)

#: The modules whose exports are all public.
PUBLIC_MODULES = (
    "captf_runtime",
    "captf_runtime.backoff",
    "captf_runtime.cache",
    "captf_runtime.client",
    "captf_runtime.clock",
    "captf_runtime.controller",
    "captf_runtime.deprecation",
    "captf_runtime.election",
    "captf_runtime.encoding",
    "captf_runtime.events",
    "captf_runtime.extras",
    "captf_runtime.locks",
    "captf_runtime.log",
    "captf_runtime.manager",
    "captf_runtime.metrics",
    "captf_runtime.objects",
    "captf_runtime.operator",
    "captf_runtime.pem",
    "captf_runtime.queue",
    "captf_runtime.queue.delays",
    "captf_runtime.queue.policies",
    "captf_runtime.resources",
    "captf_runtime.serving",
    "captf_runtime.testing.apiserver",
    "captf_runtime.testing.clock",
    "captf_runtime.testing.fake",
    "captf_runtime.testing.faults",
    "captf_runtime.testing.kubelet",
    "captf_runtime.testing.programs",
    "captf_runtime.testing.running_manager",
    "captf_runtime.testing.running_operator",
    "captf_runtime.testing.waiting",
    "captf_runtime.threads",
    "captf_runtime.webhook",
)
