name: Long scenarios

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The tutorial and the self-hosted cluster need a registry that every node can pull from, which a plain kind cluster
  # lacks. The stages of .ci/run provide one. They need Debian 12, so they run in a container.
  stage:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: [simulated-nodes, upgrades, long-scenarios, newest-kubernetes, previous-cluster-api, newest-python]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The upgrade scenario rebuilds the released commits.
      - uses: hashicorp/setup-terraform@v4
        with:
          terraform_version: 1.11.4
          terraform_wrapper: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      - run: sudo sysctl fs.inotify.max_user_instances=512 fs.inotify.max_user_watches=524288
      # The network of a job's `container` would take 172.18.0.0/16, which the nodes need.
      # The cluster's home is a volume, because its overlay file systems cannot be on the container's own.
      - run: |
          docker run --rm --init --privileged --cgroupns=host --env ON_REQUEST=1 \
            --volume /var/tmp/captf-cluster \
            --volume "$(command -v terraform):/usr/local/bin/terraform:ro" \
            --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
            --volume "$PWD:/captf" --workdir /captf \
            golang:1.26-bookworm sh -ec 'git config --global safe.directory /captf; .ci/run ${{ matrix.stage }}'
      - if: failure()
        run: sudo chown --recursive "$USER" .e2e
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.stage }}-logs
          path: .e2e
          include-hidden-files: true
