# Lets Inspect and Harbor hide a task's keys from whoever may view Pods. Only tasks that pass a key to a program which
# Kubernetes starts need it. Do not give it to a team's members: whoever may create Secrets can obtain the token of
# any ServiceAccount in the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: evaluation-secrets}
rules:
- {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: agent-evaluation-secrets}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: evaluation-secrets}
subjects: [{kind: ServiceAccount, name: agent}]
