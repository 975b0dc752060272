name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write # Create the release.
  packages: write # Push the image.
  id-token: write # Sign with the identity of this workflow.

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - name: Check that the tag is the version of the source
        run: test "$GITHUB_REF_NAME" = "v$(PYTHONPATH=src python -c 'import captf_controllers as c; print(c.__version__)')"
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: sigstore/cosign-installer@v4.1.4 # It installs cosign 3. This action has no tag v4.
      - uses: docker/login-action@v4
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make publish-image publish-files PYTHON=python IMAGE="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/captf-manager:$GITHUB_REF_NAME"
