# Copies the namespace into the fields that Kustomize does not know.
apiVersion: builtin
kind: ReplacementTransformer
metadata:
  name: sandberth-namespace
replacements:
- source: {kind: ServiceAccount, name: sandberth-operator, fieldPath: metadata.namespace}
  targets:
  - select: {kind: ValidatingAdmissionPolicyBinding, name: hostfeatures.sandberth.dev}
    fieldPaths: [spec.paramRef.name]
  - select: {kind: RoleBinding, name: sandberth-scheduler-authentication}
    fieldPaths: [subjects.0.namespace]
  # These expressions contain system:serviceaccount:NAMESPACE:NAME.
  - select: {kind: ValidatingAdmissionPolicy, name: networkpolicies.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression]
    options: {delimiter: ":", index: 2}
  - select: {kind: ValidatingAdmissionPolicy, name: podstatus.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression]
    options: {delimiter: ":", index: 2}
  - select: {kind: ValidatingAdmissionPolicy, name: podbinding.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression]
    options: {delimiter: ":", index: 2}
  - select: {kind: ValidatingAdmissionPolicy, name: pools.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression, spec.validations.2.expression]
    options: {delimiter: ":", index: 2}
  - select: {kind: ValidatingAdmissionPolicy, name: reports.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression, spec.variables.0.expression]
    options: {delimiter: ":", index: 2}
  - select: {kind: ValidatingAdmissionPolicy, name: reports.sandberth.dev}
    fieldPaths: [spec.matchConditions.0.expression]
    options: {delimiter: ":", index: 5}  # the second reporter
  - select: {kind: ConfigMap, name: sandberth-scheduler}
    fieldPaths: ["data.[config.yaml]"]
    options: {delimiter: "resourceNamespace: ", index: 1}
  - select: {kind: ConfigMap, name: sandberth-scheduler}
    fieldPaths: ["data.[config-ceilings.yaml]"]
    options: {delimiter: "resourceNamespace: ", index: 1, create: true}  # an overlay may replace all data without it
---
# The scheduler's binding must stay beside the Role that it refers to.
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: sandberth-scheduler-authentication
target: {kind: RoleBinding, name: sandberth-scheduler-authentication}
patch: |-
  - {op: replace, path: /metadata/namespace, value: kube-system}
---
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: sandberth-operator
target: {kind: Deployment, name: sandberth-operator}
patch: |-
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: sandberth-operator}
  spec:
    template:
      spec:
        containers:
        - name: operator
          env:
          - name: SANDBERTH_NAMESPACE
            valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
---
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: sandberth-scheduler
target: {kind: Deployment, name: sandberth-scheduler}
patch: |-
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: sandberth-scheduler}
  spec:
    template:
      spec:
        containers:
        - name: scores
          env:
          - name: SANDBERTH_NAMESPACE
            valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
