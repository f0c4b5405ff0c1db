# Narrows the two permissions that the operator has for warm pools. RBAC cannot select by label, or a create by name.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pools.sandberth.dev
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], operations: [UPDATE], resources: [pods], scope: "*"}
    - {apiGroups: [""], apiVersions: ["*"], operations: [CREATE], resources: [configmaps], scope: "*"}
  matchConditions:
  - name: operator-or-launcher
    expression: >-
      request.userInfo.username == 'system:serviceaccount:sandberth-system:sandberth-operator' ||
      (request.operation == 'CREATE' && object.metadata.name == 'sandberth-launcher-v1')
  validations:
  - expression: "oldObject == null || ('sandberth.dev/pool' in oldObject.metadata.?labels.orValue({}) && object.spec == oldObject.spec)"
    message: the operator may change only the metadata of Pods with the label sandberth.dev/pool
    reason: Forbidden
  - expression: "oldObject != null || object.metadata.name == 'sandberth-launcher-v1'"
    message: the operator may create only the ConfigMap sandberth-launcher-v1
    reason: Forbidden
  # Warm Pods run its content, so permission to create ConfigMaps must not be enough to choose it.
  - expression: "request.userInfo.username == 'system:serviceaccount:sandberth-system:sandberth-operator'"
    message: only the operator may create the ConfigMap sandberth-launcher-v1; it does so when a pool needs it
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pools.sandberth.dev
spec:
  policyName: pools.sandberth.dev
  validationActions: [Deny]
