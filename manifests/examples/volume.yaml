# A workspace on a claimed volume. kube-scheduler binds the Pod, on the node that Sandberth chose.
# It needs a default StorageClass, which the local cluster does not have.
apiVersion: sandberth.dev/v1alpha1
kind: Sandbox
metadata:
  name: volume
spec:
  podTemplate:
    spec:
      containers:
      - name: notebook
        image: python:3.12-slim
        command: [python, -m, http.server, --directory, /work]
        volumeMounts:
        - {name: work, mountPath: /work}
        resources:
          requests: {cpu: 250m, memory: 512Mi}
          limits: {memory: 512Mi}
      volumes:
      - name: work
        persistentVolumeClaim: {claimName: work}
  recovery: Recreate  # The files are on the volume, so a new Pod can take over from a lost one.
---
# With the usual volumeBindingMode WaitForFirstConsumer the volume is made where the Pod is. It outlives the Sandbox.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: work
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
