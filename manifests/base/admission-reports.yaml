# Reporters may write only status.report. A DaemonSet reporter may write only for the node that its token is bound to.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: reports.sandberth.dev
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [sandberth.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE, DELETE]
      resources: [nodecapacities, nodecapacities/status]
      scope: "*"
  matchConditions:
  - name: reporter
    expression: >-
      request.userInfo.username in ['system:serviceaccount:sandberth-system:sandberth-reporter',
      'system:serviceaccount:sandberth-system:sandberth-reporter-api']
  variables:
  - {name: oneNode, expression: "request.userInfo.username == 'system:serviceaccount:sandberth-system:sandberth-reporter'"}
  - {name: node, expression: "request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')"}
  validations:
  - expression: "request.operation == 'UPDATE' && request.subResource == 'status'"
    message: "a reporter writes the status of a NodeCapacity only"
  - expression: "!variables.oneNode || (variables.node != '' && variables.node == request.name)"
    message: "a reporter writes the NodeCapacity of its own node only"
    messageExpression: "'this token belongs to node \"' + variables.node + '\", not to ' + request.name"
  - expression: "request.operation != 'UPDATE' || object.?status.?view == oldObject.?status.?view"
    message: "a reporter writes status.report only, not status.view"
  - expression: "request.operation != 'UPDATE' || object.?status.?conditions == oldObject.?status.?conditions"
    message: "a reporter writes status.report only, not status.conditions"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: reports.sandberth.dev
spec:
  policyName: reports.sandberth.dev
  validationActions: [Deny]
