# Permissions of the reporter on each node. admission-reports.yaml restricts it to status.report of its own node.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sandberth-reporter
  namespace: sandberth-system
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-reporter
rules:
# the kubelet's own rights: /pods and /stats/summary, of any node; not nodes/proxy, which also runs commands in pods
- {apiGroups: [""], resources: [nodes/pods, nodes/stats], verbs: [get]}
# optional: /metrics/cadvisor tells a Pod's shared memory, and so all memory of gVisor, from its page cache
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
# to read the owner and the last epoch
- {apiGroups: [sandberth.dev], resources: [nodecapacities], verbs: [get]}
- {apiGroups: [sandberth.dev], resources: [nodecapacities/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sandberth-reporter
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sandberth-reporter}
subjects:
- {kind: ServiceAccount, name: sandberth-reporter, namespace: sandberth-system}
