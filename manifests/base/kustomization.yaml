# Everything that a cluster needs: kubectl apply -k manifests/base
# The image is not published yet: build it (make image). overlays/kind is the same for a cluster into which it was loaded,
# overlays/local without the workloads.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- namespace.yaml
- ../../crds
- rbac-operator.yaml
- rbac-reporter.yaml
- rbac-users.yaml
- configmaps.yaml
- admission-sandboxes.yaml
- admission-hostfeatures.yaml
- admission-network.yaml
- admission-pools.yaml
- admission-reports.yaml
- admission-unbound.yaml
- operator.yaml
- reporter.yaml
labels:
- pairs:
    app.kubernetes.io/part-of: sandberth
  includeSelectors: false
images:
- name: sandberth
  newTag: dev
