##@ Benchmarks
COUNT ?= 1000
REPEAT ?= 3
AT_ONCE ?= 50

.PHONY: bench bench-warm bench-warm-kind bench-copy bench-exec bench-inspect bench-scheduler bench-placement \
	bench-ceilings bench-memory bench-backlog bench-steady bench-gate scale bench-requests bench-decisions \
	bench-autoscaler bench-lists bench-gateway bench-startup scale-client

bench: programs ## compare Sandboxes and plain Pods on 100 simulated nodes: build/bench.json (COUNT=1000, REPEAT=3, AT_ONCE=50, AS=tenant, OPTIONS=--help)
	$(BIN)/sandberth bench --bed bench --bed-nodes 100 --compare sandbox,pod --count $(COUNT) --cpu 1 --memory 1Gi --burst \
		--concurrency $(AT_ONCE) $(if $(filter tenant,$(AS)),--as-tenant) --repeat $(REPEAT) --singles 200 \
		--output-dir build $(OPTIONS)

bench-warm: programs ## compare warm and cold starts on 100 simulated nodes: build/warm/bench.json (POOL=300, REPEAT=3)
	$(BIN)/sandberth bench --bed warm --bed-nodes 100 --compare warm,sandbox --pool $(or $(POOL),300) --count 100 --burst \
		--concurrency 100 --repeat $(REPEAT) --singles 200 --output-dir build/warm $(OPTIONS)

bench-warm-kind: venv ## time to a program's first output, warm and cold, on the cluster of make kind (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.warm_starts $(if $(POOL),--pool $(POOL)) $(OPTIONS)

bench-copy: venv ## compare sandberth cp with kubectl cp, on the cluster of make kind (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.copies $(OPTIONS)

bench-exec: venv ## compare exec with the official Python client's, on the cluster of make kind (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.commands $(OPTIONS)

bench-startup: venv ## compare the CPU time of list and exec with kubectl's, on the cluster of make kind (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.startup $(OPTIONS)

bench-inspect: venv docker frameworks ## 20 Inspect samples at once, with and without reuse of shells, in the kindtest cluster
	$(BIN)/pytest -q -s tests/long/bench/inspect_samples.py

bench-autoscaler: programs ## node time, losses and waits of agents under Karpenter, as Sandboxes and as plain Pods (about an hour)
	$(BIN)/python -m tests.long.autoscaler.karpenter
	$(BIN)/pytest -q -s tests/long/autoscaler/agent_cost.py

# 30 Pods for each node can even out a background of up to 30 times their size. A Pod without requests counts as 100m.
PAIRS ?= 9
BENCH_SCHEDULER = $(BIN)/sandberth bench --bed scheduler --bed-nodes 20 --compare scored-pod,pod --count 600 --burst --repeat $(PAIRS)
bench-scheduler: programs ## compare the scheduler sandberth with kube-scheduler alone, with and without requests: build/scheduler (PAIRS=9)
	$(BENCH_SCHEDULER) --bed-node-cpu 64 --background 0-30 --cpu 1 --memory 1Gi --output-dir build/scheduler/requests
	$(BENCH_SCHEDULER) --bed-node-cpu 8 --background 0-3 --cpu 100m --no-requests --output-dir build/scheduler/no-requests
	$(BIN)/python -m tests.long.bench.scheduler_gate build/scheduler/*/bench.json

bench-ceilings: programs ## what the ceilings cost that scheduler while no Pod waits (OPTIONS=--nodes=500, or --help)
	$(BIN)/python -m tests.long.bench.ceilings $(OPTIONS)

bench-placement: programs ## compare placement with kube-scheduler's: images, load and sizes: build/placement.json (25 minutes; SEED=1, OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.scorecard --seed $(SEED) $(OPTIONS)

bench-memory: venv docker ## work lost to overcommitted memory on real kubelets, against plain Pods (80 minutes and 20 GiB; OPTIONS=--compare=scored-pod,pod, or --help)
	$(BIN)/python -m tests.long.bench.memory --seed $(SEED) $(OPTIONS)

bench-backlog: programs ## thousands of Sandboxes wait: how soon freed capacity and new nodes are used, and a steady drain against plain Pods (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.backlog $(OPTIONS)

bench-steady: programs ## what a full cluster costs its control plane, at rest and in steady operation, against plain Pods (10 minutes; OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.steady $(OPTIONS)

bench-gateway: venv haproxy ## the gateway against direct connections and HAProxy, and beside Sandboxes that flood it or stall (4 minutes; OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.gateway $(OPTIONS)

bench-lists: programs ## what lists of allowed hosts cost the operator: 5,000 Sandboxes against Isolated, a change, a new leader (OPTIONS=--help)
	$(BIN)/python -m tests.long.bench.lists $(OPTIONS)

bench-gate: programs ## check for performance regressions relative to plain Pods (4 minutes)
	$(BIN)/sandberth bench --bed gate --bed-nodes 100 --compare sandbox,pod --count 300 --cpu 1 --memory 1Gi --burst \
		--repeat 10 --output-dir build/gate
	$(BIN)/python -m tests.long.bench.gate build/gate/bench.json

scale: programs ## 10,000 Sandboxes on 1,000 simulated nodes: memory, a restart, a storm of reports (OPTIONS=--help)
	$(BIN)/python -m tests.long.scale.scale $(OPTIONS)

scale-client: programs ## one client keeps 3,000 Sandboxes open: its writes, an outage, its crash (a quarter of an hour; OPTIONS=--help)
	$(BIN)/python -m tests.long.scale.thousands $(OPTIONS)

bench-requests: programs ## measure the API server's cost for each kind of request
	$(BIN)/python -m tests.long.bench.request_cost

bench-decisions: venv ## benchmarks of single decisions
	$(BIN)/pytest -q tests/long/bench --benchmark-only --benchmark-columns=min,median,max,rounds
