# One kube-scheduler leads by the Lease sandberth-scheduler, and asks `sandberth scores` in its own Pod.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-scheduler}
spec:
  replicas: 2
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector:
    matchLabels: {app.kubernetes.io/name: sandberth-scheduler}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sandberth-scheduler}
    spec:
      serviceAccountName: sandberth-scheduler
      automountServiceAccountToken: false  # the API server would extend that token to a year
      enableServiceLinks: false  # a Service's variables could collide with our options
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 10
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: sandberth-scheduler}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      volumes:
      - name: token
        projected:
          sources:
          - serviceAccountToken: {path: token, expirationSeconds: 3600}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - name: configuration
        configMap: {name: sandberth-scheduler}
      containers:
      # Not a sidecar in initContainers: kube-scheduler must start and run without it.
      - name: scores
        image: sandberth
        args: ["scores"]
        volumeMounts:
        - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        ports:
        - {name: metrics, containerPort: 8080}
        startupProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /livez, port: metrics}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: metrics}
          periodSeconds: 2
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 512Mi}
      - name: kube-scheduler
        image: registry.k8s.io/kube-scheduler:v1.33.0
        command: ["kube-scheduler", "--config=/etc/sandberth/config.yaml"]
        volumeMounts:
        - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - {name: configuration, mountPath: /etc/sandberth, readOnly: true}
        ports:
        - {name: https, containerPort: 10259}
        startupProbe:
          httpGet: {path: /livez, port: https, scheme: HTTPS}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /livez, port: https, scheme: HTTPS}
          periodSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: https, scheme: HTTPS}
          periodSeconds: 2
        securityContext:
          runAsUser: 65532  # the image's own user is root; remove this on OpenShift
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sandberth-scheduler
  namespace: sandberth-system
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: sandberth-scheduler}
---
# Only for scrapes, by the ServiceMonitor of the component monitoring.
apiVersion: v1
kind: Service
metadata:
  name: sandberth-scheduler-metrics
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-scheduler, app.kubernetes.io/component: sandberth-metrics}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sandberth-scheduler}
  ports:
  - {name: scores, port: 8080, targetPort: metrics}
