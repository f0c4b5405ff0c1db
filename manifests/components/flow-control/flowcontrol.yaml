apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: sandberth-creates
spec:
  type: Limited
  limited:
    # With the default total of 247 shares, this is 5 of an API server's 600 concurrent requests.
    nominalConcurrencyShares: 2
    lendablePercent: 0
    borrowingLimitPercent: 0
    limitResponse:
      type: Queue
      queuing: {queues: 64, handSize: 4, queueLengthLimit: 500}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: sandberth-creates
spec:
  matchingPrecedence: 850  # before Kubernetes' own for service accounts (900 and 9000) and for all (9900)
  priorityLevelConfiguration: {name: sandberth-creates}
  distinguisherMethod: {type: ByNamespace}
  rules:
  - subjects:
    - {kind: Group, group: {name: "system:authenticated"}}
    resourceRules:
    - {apiGroups: [sandberth.dev], resources: [sandboxes], verbs: [create], namespaces: ["*"]}
