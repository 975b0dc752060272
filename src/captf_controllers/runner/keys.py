"""The annotations and the finalizer that a Job writes. The manager's `api` package imports and describes them."""

APPLY_PROGRESS = "captf.io/apply-progress"
DESTROY_PROGRESS = "captf.io/destroy-progress"
LOCK_INFO = "app.terraform.io/lock-info"
STATE_PROTECTION = "captf.io/state-protection"
