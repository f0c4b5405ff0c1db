##@ Faults and proofs
SCHEDULES ?= 100000
MINUTES ?= 3
N ?= 30

.PHONY: soak soak-kind faults killtest chaos churn prove lifecycles liveness twins mutants

soak: test-programs ## tests that take minutes each: silent connections, long leases, storms of faults, kills
	$(BIN)/pytest -q -m soak tests/integration
	$(BIN)/python -m tests.long.chaos.killtest --kills 4

soak-kind: venv docker frameworks harbor ## long tests on real kubelets: drains, kills, node outages
	$(BIN)/pytest -q -m soak tests/kind

faults: programs ## every kind of broken stream and failed write; a minute in which half of all creates fail
	SANDBERTH_STORM_SECONDS=60 $(BIN)/pytest -q -s tests/integration/faults/test_fault_*.py

killtest: programs ## SIGKILL of the active operator at N seeded moments of a burst (N=30, SEED=1, POOL=15, OPTIONS=--two-leaders or --unbound)
	$(BIN)/python -m tests.long.chaos.killtest --kills $(N) --seed $(SEED) --pool $(or $(POOL),0) $(OPTIONS)

chaos: programs ## everything fails at once for minutes, then an audit (SEED=1, MINUTES=3, POOL=15, OPTIONS=--unbound)
	$(BIN)/python -m tests.long.chaos.chaos --seed $(SEED) --minutes $(MINUTES) --pool $(or $(POOL),0) $(OPTIONS)

churn: programs ## replace 20 Sandboxes per second and check for leaks (MINUTES=10)
	$(BIN)/python -m tests.long.chaos.churn --minutes $(if $(filter command line,$(origin MINUTES)),$(MINUTES),10)

prove: venv ## 100,000 schedules of the ledger against an adversary (SCHEDULES=n; minutes)
	$(BIN)/python -m tests.long.prove.prove --schedules $(SCHEDULES)

lifecycles: venv ## 20,000 orders of events in a Sandbox's life, against the real reconciler (SEQUENCES=n, SEED=1; minutes)
	SANDBERTH_SEQUENCES=$(or $(SEQUENCES),20000) SANDBERTH_SEED=$(SEED) $(BIN)/pytest -q -n 2 tests/property/test_lifecycles.py

liveness: venv ## 2,000 histories of a small cluster, in which each Sandbox that fits must start (SEEDS=n, SEED=1; minutes)
	SANDBERTH_SEEDS=$(or $(SEEDS),2000) SANDBERTH_SEED=$(SEED) $(BIN)/pytest -q -n 2 tests/property/test_liveness.py

twins: venv ## 300 pairs of runs for each promise that a pool, a node, a flag or a restart does no harm (SEEDS=n, SEED=1; minutes)
	SANDBERTH_SEEDS=$(or $(SEEDS),300) SANDBERTH_SEED=$(SEED) $(BIN)/pytest -q -n 2 tests/property/test_twins.py

mutants: venv ## apply deliberately wrong rules and show which check catches each
	$(BIN)/python -m tests.long.prove.mutants
