# Logs each write of Sandberth's service accounts once, when it is answered: tests count them against the budgets.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  userGroups: ["system:serviceaccounts:sandberth-system"]
  verbs: [create, update, patch, delete, deletecollection]
# And who deletes Pods and Sandboxes, whoever it is: nothing else tells the author of a deletion.
- level: Metadata
  verbs: [delete, deletecollection]
  resources:
  - {group: "", resources: [pods]}
  - {group: sandberth.dev, resources: [sandboxes]}
- level: None
