# Denies host access to Sandboxes, unless the annotation on the namespace sandberth-system allows a feature.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: hostfeatures.sandberth.dev
spec:
  failurePolicy: Fail
  # The parameter is a namespace, which the API server always watches. After the last policy with a ConfigMap parameter
  # is deleted, it reads no such parameter until it restarts (Kubernetes 1.36). A reinstall would then reject all
  # Sandboxes.
  paramKind: {apiVersion: v1, kind: Namespace}
  matchConstraints:
    resourceRules:
    - {apiGroups: [sandberth.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [sandboxes, sandboxpools], scope: "*"}
  matchConditions:
  - {name: template, expression: "(has(object.spec.podTemplate) || (object.kind == 'SandboxPool' && has(object.spec.template.spec.podTemplate))) && !has(object.metadata.deletionTimestamp)"}
  variables:
  - {name: pod, expression: "(object.kind == 'SandboxPool' ? object.spec.template : object).spec.podTemplate.spec"}
  - name: allowed
    expression: >-
      params.metadata.?annotations[?'sandberth.dev/allowed-host-features'].orValue('').split(',')
      .map(feature, feature.trim())
  # A value that is not a list of objects is skipped, because the Pod create rejects it with a clearer message.
  - name: privileged
    expression: >-
      ((has(variables.pod.containers) && type(variables.pod.containers) == list ? variables.pod.containers : []) +
      (has(variables.pod.initContainers) && type(variables.pod.initContainers) == list ? variables.pod.initContainers : []) +
      (has(variables.pod.ephemeralContainers) && type(variables.pod.ephemeralContainers) == list
      ? variables.pod.ephemeralContainers : []))
      .filter(container, type(container) == map && container.?securityContext.?privileged.orValue(false) == true)
  validations:
  - expression: "'hostNetwork' in variables.allowed || !(has(variables.pod.hostNetwork) && variables.pod.hostNetwork == true)"
    message: "spec.podTemplate.spec.hostNetwork: hostNetwork is not allowed in a Sandbox"
    reason: Forbidden
  - expression: "'hostPID' in variables.allowed || !(has(variables.pod.hostPID) && variables.pod.hostPID == true)"
    message: "spec.podTemplate.spec.hostPID: hostPID is not allowed in a Sandbox"
    reason: Forbidden
  - expression: "'hostIPC' in variables.allowed || !(has(variables.pod.hostIPC) && variables.pod.hostIPC == true)"
    message: "spec.podTemplate.spec.hostIPC: hostIPC is not allowed in a Sandbox"
    reason: Forbidden
  - expression: "'hostPath' in variables.allowed || !has(variables.pod.volumes) || type(variables.pod.volumes) != list || variables.pod.volumes.all(volume, type(volume) != map || !has(volume.hostPath))"
    message: "spec.podTemplate.spec.volumes: hostPath is not allowed in a Sandbox"
    reason: Forbidden
  - expression: "'privileged' in variables.allowed || size(variables.privileged) == 0"
    message: "spec.podTemplate.spec: privileged is not allowed in a Sandbox"
    messageExpression: >-
      'spec.podTemplate.spec: privileged is not allowed in a Sandbox (container ' +
      variables.privileged.map(container, string(container.name)).join(', ') + ')'
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: hostfeatures.sandberth.dev
spec:
  policyName: hostfeatures.sandberth.dev
  validationActions: [Deny]
  paramRef:
    name: sandberth-system
    # Allow would switch the policy off while the namespace is missing. Deny also stops Sandboxes without a template: the
    # parameter is looked up before the match conditions.
    parameterNotFoundAction: Deny
