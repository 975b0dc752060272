"""CAPTF, a Cluster API infrastructure provider that runs ordinary Terraform and OpenTofu modules."""

#: The only place that states the version. The package metadata, the Makefile and the manifests read it.
__version__ = "0.13.0"
