# The annotation sandberth.dev/allowed-host-features on this namespace lists what templates of Sandboxes may use of the
# node: hostNetwork, hostPID, hostIPC, hostPath, privileged; separated by commas. It is not set here, so that applying
# the manifests again (an upgrade) keeps your value.
apiVersion: v1
kind: Namespace
metadata:
  name: sandberth-system
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/warn: restricted
