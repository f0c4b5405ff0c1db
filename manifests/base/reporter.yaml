# One reporter on each node. It reads the node's kubelet over the pod network and needs no host access.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: sandberth-reporter
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-reporter}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: sandberth-reporter}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sandberth-reporter}
    spec:
      serviceAccountName: sandberth-reporter
      automountServiceAccountToken: false  # the API server would extend that token to a year
      enableServiceLinks: false  # a Service's variables could collide with our options
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 10
      nodeSelector: {kubernetes.io/os: linux}
      affinity:  # virtual nodes run no DaemonSets, so the rollout would never end
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
              - {key: type, operator: NotIn, values: [virtual-kubelet]}
      tolerations:
      - {operator: Exists}
      securityContext:
        runAsNonRoot: true  # as the image's own user, or the one that OpenShift gives
        seccompProfile: {type: RuntimeDefault}
      volumes:
      - name: token
        projected:
          sources:
          - serviceAccountToken: {path: token, expirationSeconds: 3600}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      containers:
      - name: reporter
        image: sandberth
        args: ["reporter", "--source", "kubelet"]
        env:
        - name: SANDBERTH_NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: SANDBERTH_KUBELET_ADDRESS
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        - name: SANDBERTH_POD_UID
          valueFrom: {fieldRef: {fieldPath: metadata.uid}}
        # Unset limits default to the node's allocatable size, so the reporter need not read Nodes.
        - name: SANDBERTH_ALLOCATABLE_MILLICORES
          valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}
        - name: SANDBERTH_ALLOCATABLE_BYTES
          valueFrom: {resourceFieldRef: {resource: limits.memory}}
        volumeMounts:
        - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        ports:
        - {name: metrics, containerPort: 8080}
        # On a node whose CPU is fully used, its request gives it 1 % of a core, and starting takes a minute or two.
        startupProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 30
          failureThreshold: 3
        readinessProbe:
          httpGet: {path: /readyz, port: metrics}
          periodSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        # No limits, see above. The reporter bounds its memory by limiting the size of responses.
        resources:
          requests: {cpu: 10m, memory: 40Mi}
