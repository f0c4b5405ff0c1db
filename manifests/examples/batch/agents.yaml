# A batch of agents. Each `kubectl create -f` runs it again, under new names. docs/agents.md shows the steps.
apiVersion: v1
kind: List
items:
- apiVersion: sandberth.dev/v1alpha1
  kind: Sandbox
  metadata:
    generateName: fix-tests-
    labels: &labels {batch: nightly, uses-key-proxy: "true"}
    # An older operator rejects this, instead of ignoring the time limit.
    annotations: &annotations {sandberth.dev/requires-active-deadline-field: "true"}
  spec: &agent
    image: my-agent:1.0  # it needs sh, base64, git and the agent, and a git checkout as its working folder
    args:  # the agent's command line, for a shell; Kubernetes first expands $(NAME), and turns $$ into $
    - >-
      my-agent "Fix the failing tests"
    resources: {cpu: 1, memory: 1Gi}
    network: Isolated  # it reaches only the key proxy; for more, set Hosts and allowedHosts
    activeDeadlineSeconds: 3600
    lifetime: {ttlSecondsAfterFinished: 172800}  # its status and its log stay for two days
    env:
    - {name: PROXY, valueFrom: {configMapKeyRef: {name: key-proxy-address, key: url}}}
    - {name: ANTHROPIC_BASE_URL, value: $(PROXY)}
    - {name: ANTHROPIC_API_KEY, value: unused}
    - {name: OPENAI_BASE_URL, value: $(PROXY)/v1}
    - {name: OPENAI_API_KEY, value: unused}
    # A container's files vanish at its end, so this runs the agent and then prints its patch into the log.
    command:
    - sh
    - -c
    - |
      exec 2>&1  # A node keeps the order only within one stream, and the patch must come last.
      base=$(git rev-parse HEAD) || exit 125
      trap : TERM  # When its time is up, this ends the wait instead of the script.
      sh -c "$1" &
      wait $!
      code=$?
      kill -KILL -1 2>/dev/null  # Nothing may change the files or write to the log from now on.
      rm -f "$(git rev-parse --git-path index.lock)"
      git add --all --ignore-errors || code=125  # The patch is incomplete, and the log says why.
      git diff-index --cached --binary "$base" >/tmp/patch || exit 125
      printf '\n<patch>%s</patch>\n' "$(base64 -w 0 /tmp/patch)"
      exit $code
    - agent
- apiVersion: sandberth.dev/v1alpha1
  kind: Sandbox
  metadata:
    generateName: update-docs-
    labels: *labels
    annotations: *annotations
  spec:
    <<: *agent
    args:
    - >-
      my-agent "Update the documentation"
