# Lets a team create Secrets, in which Inspect, Harbor and `sandberth run` hide keys from whoever may view Pods.
# Never apply the Role without the policy and the quota.
#
# Kubernetes fills a Secret of the type kubernetes.io/service-account-token with a token that never expires, for any
# ServiceAccount of the namespace. A member could then read it through a Sandbox.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: opaque-secrets.TEAM  # ../policy-names replaces each TEAM.
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
      - {key: kubernetes.io/metadata.name, operator: In, values: [TEAM]}
    resourceRules:
    # A Secret's type cannot change.
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets]}
  validations:
  - expression: >-
      object.type == 'Opaque' ||
      authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()
    reason: Forbidden
    message: you may create only Secrets of the type Opaque here; ask an administrator for any other
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: opaque-secrets.TEAM
spec:
  policyName: opaque-secrets.TEAM
  validationActions: [Deny]
---
# Each Secret can take 1 MiB of etcd.
apiVersion: v1
kind: ResourceQuota
metadata: {name: secrets}
spec:
  hard:
    secrets: "400"  # 150 samples that run, 150 that wait or have just ended, and 100 for other uses
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: create-secrets}
rules:
- {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: agent-create-secrets}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: create-secrets}
subjects: [{kind: ServiceAccount, name: agent}]
