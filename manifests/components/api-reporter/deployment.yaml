# One for all nodes: a second one would take the first one's epoch and stop it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: sandberth-reporter-api
  namespace: sandberth-system
  labels: {app.kubernetes.io/name: sandberth-reporter-api}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: sandberth-reporter-api}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sandberth-reporter-api}
    spec:
      serviceAccountName: sandberth-reporter-api
      enableServiceLinks: false  # a Service's variables could collide with our options
      automountServiceAccountToken: false  # the API server would extend that token to a year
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
        args: ["reporter", "--source", "api"]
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
