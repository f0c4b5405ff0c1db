apiVersion: apps/v1
kind: Deployment
metadata:
  name: key-proxy
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: key-proxy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: key-proxy}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 600  # The image's stop signal lets nginx finish the answers that it is streaming.
      securityContext:
        runAsNonRoot: true
        runAsUser: 101
        seccompProfile: {type: RuntimeDefault}
        # Linux sends the first keep-alive after two hours, but a NAT may forget a silent connection within minutes.
        sysctls: [{name: net.ipv4.tcp_keepalive_time, value: "60"}]
      containers:
      - name: nginx
        image: nginx:1.31-alpine
        command: [sh, /script/start.sh]
        env:
        # Another host needs its full name, because nginx uses no search domains. A port may follow.
        - {name: ANTHROPIC_HOST, value: api.anthropic.com}
        - {name: OPENAI_HOST, value: api.openai.com}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        ports:
        - {name: http, containerPort: 8080}
        readinessProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 2
          timeoutSeconds: 5
        startupProbe:
          httpGet: {path: /healthz, port: http}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /healthz, port: http}
          timeoutSeconds: 5
          failureThreshold: 6
        lifecycle:
          preStop:  # The Service sends new connections here for a moment longer.
            exec: {command: [sleep, "5"]}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 256Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: script, mountPath: /script}
        - {name: keys, mountPath: /keys}
        - {name: ca, mountPath: /ca}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - {name: script, configMap: {name: key-proxy}}
      # It has the entry `anthropic`, `openai`, or both. After a change: kubectl rollout restart deployment/key-proxy
      - {name: keys, secret: {secretName: model-keys}}
      # If this exists, the proxy trusts its entry `ca.crt` besides the public CAs.
      - {name: ca, configMap: {name: key-proxy-ca, optional: true}}
      # nginx's configuration holds the keys, so it stays off the node's disk.
      - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
---
apiVersion: v1
kind: Service
metadata:
  name: key-proxy
spec:
  selector: {app.kubernetes.io/name: key-proxy}
  ports:
  - {name: http, port: 8080, targetPort: http}
