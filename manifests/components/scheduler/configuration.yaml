# kube-scheduler reads this only when it starts.
# resourceNamespace must stay last, because transformers/namespace replaces everything after it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
data:
  config.yaml: |-
    apiVersion: kubescheduler.config.k8s.io/v1
    kind: KubeSchedulerConfiguration
    profiles:
    - schedulerName: sandberth
      plugins:
        score:
          disabled:  # load replaces these scores; all filters stay
          - name: NodeResourcesFit
          - name: NodeResourcesBalancedAllocation
          - name: ImageLocality
      pluginConfig:
      - name: PodTopologySpread  # its default constraints would outweigh load for Deployments and StatefulSets
        args: {defaultingType: List, defaultConstraints: []}
    extenders:
    - urlPrefix: http://127.0.0.1:8888
      prioritizeVerb: prioritize
      weight: 1
      nodeCacheCapable: true
      httpTimeout: 200ms  # a hanging extender delays each Pod by this
      ignorable: true
    leaderElection:
      leaderElect: true
      resourceName: sandberth-scheduler  # the default is the Lease of the cluster's scheduler
      resourceNamespace: sandberth-system
