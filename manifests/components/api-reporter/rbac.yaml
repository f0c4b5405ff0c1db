# Permissions of the api reporter. admission-reports.yaml in the base restricts it to status.report.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sandberth-reporter-api
  namespace: sandberth-system
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-reporter-api
rules:
- {apiGroups: [sandberth.dev], resources: [nodecapacities], verbs: [get, list, watch]}
- {apiGroups: [sandberth.dev], resources: [nodecapacities/status], verbs: [patch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [metrics.k8s.io], resources: [nodes], verbs: [get, list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sandberth-reporter-api
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sandberth-reporter-api}
subjects:
- {kind: ServiceAccount, name: sandberth-reporter-api, namespace: sandberth-system}
