# Added to the cluster's own roles view, edit and admin (view is part of edit, edit of admin).
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- {apiGroups: [sandberth.dev], resources: [sandboxes, sandboxes/status, sandboxpools, sandboxpools/status, sandboxpools/scale], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [sandberth.dev]
  resources: [sandboxes, sandboxpools]
  verbs: [create, update, patch, delete, deletecollection]
- {apiGroups: [sandberth.dev], resources: [sandboxpools/scale], verbs: [update, patch]}
---
# NodeCapacities are cluster-scoped, so reading them needs a ClusterRoleBinding to view.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-nodecapacities-viewer
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- {apiGroups: [sandberth.dev], resources: [nodecapacities, nodecapacities/status], verbs: [get, list, watch]}
---
# Permissions for `sandberth flags set`, for a RoleBinding in this namespace. The built-in role edit is too broad,
# because it can run Pods as the operator.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-flags-editor
  labels:
    app.kubernetes.io/component: flags-editor
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-flags], verbs: [get, patch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-installed-flags, sandberth-flags-status], verbs: [get]}
- {apiGroups: [""], resources: [configmaps], verbs: [create]}  # if it was deleted; a create cannot be restricted to a name
---
# Extra read-only permissions for `sandberth top`, `what-if` and `doctor`, for cluster administrators.
# kubectl create clusterrolebinding sandberth-inspector-NAME --clusterrole=sandberth-inspector --user=NAME
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sandberth-inspector
  labels:
    app.kubernetes.io/component: inspector
rules:
- {apiGroups: [sandberth.dev], resources: [sandboxes, sandboxpools, nodecapacities], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [pods, nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-flags], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [sandberth-installed-flags, sandberth-flags-status], verbs: [get]}
- {apiGroups: [node.k8s.io], resources: [runtimeclasses], verbs: [get, list, watch]}
# what-if reads claimed volumes and allowed host features, like the operator. It also checks that the namespace exists,
# and warns that it does not count quotas.
- {apiGroups: [""], resources: [persistentvolumeclaims, persistentvolumes], verbs: [get]}
- {apiGroups: [""], resources: [resourcequotas], verbs: [list]}
- {apiGroups: [""], resources: [namespaces], verbs: [get, list]}
# explain reads what autoscalers say about an unbound Pod
- {apiGroups: [""], resources: [events], verbs: [list]}
# doctor looks for policies that open closed Sandboxes
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list]}
# doctor compares the gateway's Service with its endpoints, and with the nameserver of Pods
- {apiGroups: [""], resources: [services], resourceNames: [sandberth-gateway], verbs: [get]}
- {apiGroups: [apps], resources: [deployments, daemonsets], verbs: [get, list, watch]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [sandberth-operator], verbs: [get]}
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch]}
- apiGroups: [admissionregistration.k8s.io]
  resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
  verbs: [get, list, watch]
# checks a component's permissions, and changes nothing
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
