"""The names, labels, annotations and the finalizer that a Job writes. The manager's `api` package imports them."""

APPLY_PROGRESS = "captf.io/apply-progress"
DESTROY_PROGRESS = "captf.io/destroy-progress"
FORGOTTEN = "captf.io/forgotten-resources"
LOCK_INFO = "app.terraform.io/lock-info"
STATE_PROTECTION = "captf.io/state-protection"

# The format of Terraform's `kubernetes` backend.
STATE_DATA = "tfstate"
TFSTATE = "tfstate"
TFSTATE_SECRET_SUFFIX = "tfstateSecretSuffix"
TFSTATE_WORKSPACE = "tfstateWorkspace"
_WORKSPACE = "default"


def state_secret(suffix: str) -> str:
    """Return the name of the first of the Secrets that store an object's Terraform state."""
    return f"tfstate-{_WORKSPACE}-{suffix}"


def chunk_name(base: str, index: int) -> str:
    """Return the name of Secret number `index` of a state or backup that is split across Secrets.

    `base` is the name of the first Secret.
    """
    return base if index == 0 else f"{base}-part-{index}"


def state_lock_lease(suffix: str) -> str:
    """Return the name of the Lease that the backend locks the state with."""
    return f"lock-{state_secret(suffix)}"


def backend_labels(suffix: str) -> dict[str, str]:
    """Return the labels that the Terraform backend always adds to a state Secret.

    The backend selects Secrets by these labels and the configured ones, but writes them by name. It therefore
    overwrites a state that lacks one of the labels.
    """
    return {
        TFSTATE: "true",
        TFSTATE_SECRET_SUFFIX: suffix,
        TFSTATE_WORKSPACE: _WORKSPACE,
        "app.kubernetes.io/managed-by": "terraform",
    }


def state_selector(suffix: str) -> str:
    """Return the label selector of an object's state Secrets."""
    return f"{TFSTATE}=true,{TFSTATE_SECRET_SUFFIX}={suffix},{TFSTATE_WORKSPACE}={_WORKSPACE}"
