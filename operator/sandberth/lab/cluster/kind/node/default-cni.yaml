apiVersion: v1
kind: ServiceAccount
metadata: {name: nodenet, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: nodenet}
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [list]
- apiGroups: [""]
  resources: [namespaces, pods]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: nodenet}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: nodenet}
subjects:
- {kind: ServiceAccount, name: nodenet, namespace: kube-system}
---
# netpol gives this label to a Pod that runs on its node but is missing from its cache.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nodenet-unknown-pod, namespace: kube-system}
spec:
  podSelector: {matchLabels: {app: nodenet-unknown-pod}}
  policyTypes: [Ingress, Egress]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: nodenet, namespace: kube-system, labels: {app: nodenet}}
spec:
  selector: {matchLabels: {app: nodenet}}
  template:
    metadata: {labels: {app: nodenet}}
    spec:
      hostNetwork: true
      priorityClassName: system-node-critical
      serviceAccountName: nodenet
      tolerations: [{operator: Exists}]
      containers:
      - name: nodenet
        image: sandberth.dev/nodenet:bed
        imagePullPolicy: Never
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        securityContext:
          capabilities: {add: [NET_ADMIN]}
        volumeMounts:
        - {name: cni, mountPath: /etc/cni/net.d}
      - name: netpol
        image: sandberth.dev/netpol:bed
        imagePullPolicy: Never
        # Every new connection waits for this program. Without a request it would get no CPU time on a busy node.
        resources:
          requests: {cpu: 50m}
        securityContext:
          capabilities: {add: [NET_ADMIN]}
        volumeMounts:
        - {name: addresses, mountPath: /run/nodenet, readOnly: true}
        - {name: results, mountPath: /var/lib/cni/results, readOnly: true}
      volumes:
      - name: addresses
        hostPath: {path: /run/nodenet, type: DirectoryOrCreate}
      - name: results
        hostPath: {path: /var/lib/cni/results, type: DirectoryOrCreate}
      - name: cni
        hostPath: {path: /etc/cni/net.d}
