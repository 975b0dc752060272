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
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: Check that the tag is the version of the source
        run: test "$GITHUB_REF_NAME" = "v$(PYTHONPATH=src python -c 'import captf_controllers as c; print(c.__version__)')"
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - uses: sigstore/cosign-installer@v4.1.2 # This action has no tag v4.
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: make publish-image publish-files PYTHON=python IMAGE="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/captf-manager:$GITHUB_REF_NAME"
        env:
          # Sign in the format that both cosign 2 and 3 verify. cosign 2 finds no signature in the default format of cosign 3.
          COSIGN_NEW_BUNDLE_FORMAT: "false"
          COSIGN_USE_SIGNING_CONFIG: "false"
