# The image of captf-manager. It also contains /runner, which is each Job's sidecar and is copied into the module's container.

# Build the runner as a static executable. Debian has the interpreter and its libraries as static archives.
FROM debian:bookworm-slim AS runner
RUN apt-get update \
 && apt-get install --yes --no-install-recommends \
    dpkg-dev gcc libc6-dev libexpat1-dev libpython3.11-dev libssl-dev zlib1g-dev python3 \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /source
# Copy only the runner's sources, so that other changes do not invalidate this layer.
COPY hack/__init__.py hack/
COPY hack/runner hack/runner
COPY src/captf_controllers/__init__.py src/captf_controllers/json_paths.py src/captf_controllers/text.py src/captf_controllers/
COPY src/captf_controllers/runner src/captf_controllers/runner
RUN python3 -m hack.runner --output /runner

# Install the manager in a virtual environment, from locked and hashed versions, without test dependencies.
FROM python:3.11-slim-bookworm AS manager
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1
WORKDIR /source
COPY hack/requirements/build.txt hack/requirements/manager.txt hack/requirements/
RUN python -m venv /build && /build/bin/pip install --require-hashes -r hack/requirements/build.txt
# Remove the generated models and APIs of `kubernetes`. They are half of the environment and are never imported.
RUN python -m venv /opt/captf && /opt/captf/bin/pip install --require-hashes -r hack/requirements/manager.txt \
 && cd /opt/captf/lib/python3*/site-packages/kubernetes \
 && rm -rf aio client/api/*_api.py client/models/v* client/*/__pycache__
COPY LICENSE README.md pyproject.toml ./
COPY src src
RUN /build/bin/pip wheel --no-deps --no-build-isolation --wheel-dir /wheels . \
 && /opt/captf/bin/pip install --no-deps --no-index /wheels/captf-*.whl \
 && /opt/captf/bin/pip uninstall --yes pip setuptools

FROM python:3.11-slim-bookworm
COPY --from=runner /runner /runner
COPY --from=manager /opt/captf /opt/captf
ARG COMMIT=unknown
LABEL org.opencontainers.image.title="captf-manager" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.revision="${COMMIT}"
# The root file system is read-only at run time, so Python must not write bytecode.
ENV PATH=/opt/captf/bin:/usr/local/bin:/usr/bin:/bin \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    CAPTF_COMMIT="${COMMIT}"
USER 65532:65532
ENTRYPOINT ["captf-manager"]
