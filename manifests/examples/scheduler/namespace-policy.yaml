# Sets schedulerName on new Pods in namespaces with the label sandberth.dev/scheduler=true. Needs Kubernetes 1.36.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: scheduler.sandberth.dev
spec:
  failurePolicy: Ignore
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  matchConditions:
  - name: default-scheduler
    expression: object.spec.schedulerName == "default-scheduler"
  - name: no-node
    expression: "!has(object.spec.nodeName)"
  - name: no-daemonset
    expression: "!object.metadata.?ownerReferences.orValue([]).exists(owner, owner.kind == 'DaemonSet')"
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: '[JSONPatch{op: "replace", path: "/spec/schedulerName", value: "sandberth"}]'
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: scheduler.sandberth.dev
spec:
  policyName: scheduler.sandberth.dev
  matchResources:
    namespaceSelector:
      matchLabels: {sandberth.dev/scheduler: "true"}
