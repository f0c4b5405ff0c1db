# For a cluster with agent-sandbox 0.5.6 and its extensions:
#   sandberth bench --compare warm,claim.yaml --pool-file pool.yaml --pool 300 --concurrency 100 --singles 200
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxClaim
spec:
  warmPoolRef: {name: pause}
