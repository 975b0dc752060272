"""Cloud credentials for Jobs.

An object gets its credentials from a Secret in its own namespace or from a TerraformClusterIdentity. This package
resolves the reference, checks that the identity allows the namespace, mirrors the identity's Secret into that
namespace, keeps the Secrets and ConfigMaps that a destroy needs, and contains the TerraformClusterIdentity controller.
"""
