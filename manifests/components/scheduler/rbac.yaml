# Kubernetes' own roles for a scheduler, its Lease, and what the extender, `sandberth scores`, reads.
# The extender only needs to read, but it shares kube-scheduler's Pod and token, and so has all of these permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sandberth-kube-scheduler
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:kube-scheduler"}
subjects:
- {kind: ServiceAccount, name: sandberth-scheduler, namespace: sandberth-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sandberth-volume-scheduler
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:volume-scheduler"}
subjects:
- {kind: ServiceAccount, name: sandberth-scheduler, namespace: sandberth-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sandberth-scheduler-authentication
  namespace: kube-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects:
- {kind: ServiceAccount, name: sandberth-scheduler, namespace: sandberth-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-scheduler
rules:
- {apiGroups: [sandberth.dev], resources: [nodecapacities], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sandberth-scheduler
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sandberth-scheduler}
subjects:
- {kind: ServiceAccount, name: sandberth-scheduler, namespace: sandberth-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-flags], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-installed-flags], verbs: [get]}
# leader election; a create cannot be restricted to a name
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [sandberth-scheduler], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: sandberth-scheduler}
subjects:
- {kind: ServiceAccount, name: sandberth-scheduler, namespace: sandberth-system}
---
# For users of `sandberth explain pod/NAME` and `sandberth doctor`. It is bound to nobody.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: sandberth-scheduler-inspector
  namespace: sandberth-system
rules:
- {apiGroups: [""], resources: [pods], verbs: [list]}
- {apiGroups: [""], resources: [pods/proxy], verbs: [get]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [sandberth-scheduler], verbs: [get]}
