"""Validating admission webhooks for all CAPTF kinds.

The rules in `policy`, `workload`, `templates`, `identity` and `plan` are pure functions that return every violation.
`dropped_variables` finds variables that kubectl has removed from a request.
`validators` selects the rules for a request, and runs the checks that need the API server if no rule is violated.
`drain` checks the deletion of a machine. `guards` runs the other checks that prevent a loss: `protection`,
`own_cluster`, `control_plane`, `orphaning`, `namespace` and `autoscaler`.
`configuration` builds the ValidatingWebhookConfiguration.
"""
