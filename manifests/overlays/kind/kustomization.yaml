# For a kind cluster into which the image was loaded: nothing is pulled. Its kubelets sign their certificates themselves,
# so each node's own is mounted as the CA.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
components:
- ../../components/kubelet-certificate
patches:
# No Sandberth workload pulls its image. If the image is missing, the Pod's status says so.
- target: {group: apps, kind: Deployment|DaemonSet}
  patch: |-
    - {op: add, path: /spec/template/spec/containers/0/imagePullPolicy, value: Never}
