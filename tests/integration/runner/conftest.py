from tests.support.runner_pod import pod

__all__ = ["pod"]
