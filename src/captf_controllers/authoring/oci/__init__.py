"""OCI images and registries: writing an image, pulling a base image, and pushing with the Docker login."""
