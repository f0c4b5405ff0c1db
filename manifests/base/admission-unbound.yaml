# Narrows the two permissions that the operator has for unbound Pods. RBAC cannot select Pods by label or owner.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: podstatus.sandberth.dev
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], operations: [UPDATE], resources: [pods/status], scope: "*"}
  matchConditions:
  - {name: operator, expression: "request.userInfo.username == 'system:serviceaccount:sandberth-system:sandberth-operator'"}
  variables:
  - {name: before, expression: "dyn(oldObject)"}
  - {name: after, expression: "dyn(object)"}
  validations:
  - expression: >-
      oldObject.spec.schedulerName == 'sandberth-operator' && !has(oldObject.spec.nodeName) &&
      oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.?controller.orValue(false) &&
      owner.apiVersion.startsWith('sandberth.dev/') && owner.kind in ['Sandbox', 'SandboxPool'])
    message: the operator may write the status only of its own unbound Pods
    reason: Forbidden
  # An update of the status can change metadata too.
  - expression: >-
      ['metadata', 'status'].all(part, [variables.before, variables.after].all(pod, pod[part].all(key,
      key in ['managedFields', 'conditions'] || variables.before[part][?key] == variables.after[part][?key]))) &&
      oldObject.status.?conditions.orValue([]).filter(each, each.type != 'PodScheduled') ==
      object.status.?conditions.orValue([]).filter(each, each.type != 'PodScheduled')
    message: the operator may change only the condition PodScheduled
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: podstatus.sandberth.dev
spec:
  policyName: podstatus.sandberth.dev
  validationActions: [Deny]
---
# The API server copies a Binding's labels and annotations to the Pod, and no policy for Pods sees that.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: podbinding.sandberth.dev
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], operations: [CREATE], resources: [pods/binding], scope: "*"}
  matchConditions:
  - {name: operator, expression: "request.userInfo.username == 'system:serviceaccount:sandberth-system:sandberth-operator'"}
  validations:
  - expression: "'sandberth.dev/attempt' in object.metadata.?labels.orValue({})"
    message: "metadata.labels: the operator's Binding must repeat the Pod's label sandberth.dev/attempt"
    reason: Forbidden
  # The API server itself adds the node's zone and region before this check.
  - expression: >-
      object.metadata.?labels.orValue({}).all(key,
      key in ['sandberth.dev/attempt', 'topology.kubernetes.io/zone', 'topology.kubernetes.io/region']) &&
      object.metadata.?annotations.orValue({}).all(key, key == 'sandberth.dev/node-uid')
    message: the operator's Binding may add no label, and only the annotation sandberth.dev/node-uid
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: podbinding.sandberth.dev
spec:
  policyName: podbinding.sandberth.dev
  validationActions: [Deny]
---
# A policy sees a Binding without its Pod, so this one runs once for each foreign Pod of the namespace, and so does its
# match condition. Only a selector spares kube-scheduler that cost, which is why the policy above demands a label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: foreignpods.sandberth.dev
spec:
  failurePolicy: Fail
  # The API server always watches Pods, so this parameter survives a reinstall (see admission-hostfeatures.yaml).
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    objectSelector:
      matchExpressions: [{key: sandberth.dev/attempt, operator: Exists}]
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], operations: [CREATE], resources: [pods/binding], scope: "*"}
  # A match condition converts each Pod once, and a validation would convert it three times.
  matchConditions:
  - {name: foreign, expression: "params.metadata.name == request.name"}
  validations:
  - expression: "false"
    message: the operator may bind only Pods with the label sandberth.dev/attempt
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: foreignpods.sandberth.dev
spec:
  policyName: foreignpods.sandberth.dev
  validationActions: [Deny]
  paramRef:
    selector:
      matchExpressions: [{key: sandberth.dev/attempt, operator: DoesNotExist}]
    parameterNotFoundAction: Allow
