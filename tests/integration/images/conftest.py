from tests.integration.images.stub_registry import registry_server

__all__ = ["registry_server"]
