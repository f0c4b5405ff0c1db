# Replaces each TEAM in the policies with the name of the team's namespace.
apiVersion: builtin
kind: ReplacementTransformer
metadata:
  name: policy-names
replacements:
- source: {kind: Namespace, fieldPath: metadata.name}
  targets:
  - select: {group: admissionregistration.k8s.io}
    fieldPaths: [metadata.name]
    options: {delimiter: ., index: 1}
  - select: {kind: ValidatingAdmissionPolicy}
    fieldPaths: [spec.matchConstraints.namespaceSelector.matchExpressions.0.values.0]
  - select: {kind: ValidatingAdmissionPolicyBinding}
    fieldPaths: [spec.policyName]
    options: {delimiter: ., index: 1}
  - select: {kind: MutatingAdmissionPolicy}
    fieldPaths: [spec.matchConstraints.namespaceSelector.matchExpressions.0.values.0]
  - select: {kind: MutatingAdmissionPolicyBinding}
    fieldPaths: [spec.policyName]
    options: {delimiter: ., index: 1}
