# For an overlay that sets `namespace:`. List this folder under its `transformers:` (docs/install.md).
# It cannot be a component, because Kustomize runs those before it changes the namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- transformers.yaml
