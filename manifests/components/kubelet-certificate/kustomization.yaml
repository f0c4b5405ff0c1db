# For kubelets with self-signed serving certificates (the default of kubeadm and kind). Each node's certificate is
# mounted as the CA, so TLS is still verified. That one file is a hostPath, so the namespace gets the Pod Security level
# privileged.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- patch: |-
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: sandberth-reporter, namespace: sandberth-system}
    spec:
      template:
        spec:
          containers:
          - name: reporter
            env:
            - {name: SANDBERTH_KUBELET_CA, value: /kubelet/kubelet.crt}
            - name: SANDBERTH_KUBELET_SERVER_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            volumeMounts:
            - {name: kubelet-certificate, mountPath: /kubelet/kubelet.crt, readOnly: true}
          volumes:
          - name: kubelet-certificate
            hostPath: {path: /var/lib/kubelet/pki/kubelet.crt, type: File}
- patch: |-
    apiVersion: v1
    kind: Namespace
    metadata:
      name: sandberth-system
      labels:
        pod-security.kubernetes.io/enforce: privileged
        pod-security.kubernetes.io/audit: privileged
        pod-security.kubernetes.io/warn: privileged
