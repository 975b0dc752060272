# Optional. Use it instead of config/prometheus if your collector rejects a ServiceMonitor with bearerTokenFile.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
- ../prometheus
resources:
- scraper.yaml
patches:
- target: {kind: ServiceMonitor, name: captf-controller-manager}
  patch: |-
    - op: remove
      path: /spec/endpoints/0/bearerTokenFile
    - op: add
      path: /spec/endpoints/0/authorization
      value:
        credentials: {name: captf-metrics-scraper, key: token}
