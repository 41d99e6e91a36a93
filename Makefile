# `make` alone explains itself. ARGS is passed on: make demo ARGS="--events 50000 --cut 5".

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
ARGS ?=
JOBS ?= 2
INSTALL = $(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements.lock --editable
# Whole files in their usual order, so that a worker starts a shared cluster only once.
PARALLEL = -n $(JOBS) --dist loadfile --no-loadscope-reorder
# Tests start hundreds of Python processes; each would compile our source again.
unexport PYTHONDONTWRITEBYTECODE
# A seed repeats its run only if sets of strings keep their order.
test test-simulation release-check simulate simulate-gossip consensus mutants: export PYTHONHASHSEED ?= 0
# Simulated nodes are driven through the Python client.
simulate simulate-gossip mutants bench-gossip: export PYTHONPATH := $(CURDIR)/clients/python

.DEFAULT_GOAL := help
.PHONY: $(shell sed -nE 's/^([a-z0-9-]+):.*/\1/p' $(MAKEFILE_LIST))

##@ Every day

demo: $(VENV)/.kernel ## Three regions on this machine: each stage of the pipeline at work, checked.
	@$(BIN)/dwcp demo $(ARGS)

test: warm-up ## Unit and repository tests, and short passes on simulated nodes and real Kafka.
	$(BIN)/python -m pytest $(PARALLEL) $(ARGS)

check: $(VENV)/.dev ## Format, lint, types, import contracts, spelling.
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/codespell

format: $(VENV)/.dev ## Format the code.
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

setup: $(VENV)/.dev ## Install everything into .venv; .venv/bin/dwcp is the command.

##@ More tests

test-simulation: $(VENV)/.quick-tests ## The tests in virtual time, with Kafka in memory.
	$(BIN)/python -m pytest -n $(JOBS) --dist loadfile tests/simulation -m "not long" $(ARGS)

test-slow: $(VENV)/.dev warm-up ## The system tests not marked long: real brokers, sockets and processes.
	$(BIN)/python -m pytest $(PARALLEL) tests/system tests/harness --ignore tests/system/smoke -m "not containers and not long" $(ARGS)

release-check: $(VENV)/.dev warm-up ## All that CI leaves out; takes hours. For a part: STAGES="mutants kills".
	@STAGES="$(STAGES)" JOBS=$(JOBS) bash .ci/release-check $(ARGS)

test-soak: STAGES = properties soak long-system long-simulation races
test-soak: release-check ## Its stages of tests: the long ones, short kill runs, more seeds and examples.

test-go: $(VENV)/.dev warm-up ## The Go client and its examples against real regions.
	$(BIN)/python -m pytest tests/system/state/test_service_calls.py tests/system/state/test_fleet_example.py tests/system/service_calls -k "test_go or fleet" $(ARGS)
	$(BIN)/python -m pytest tests/system/web/test_client_contract.py $(ARGS)

test-install: $(VENV)/.dev ## The quick start and guides from a wheel, an sdist, a git URL and a clone.
	DWCP_INSTALLS="wheel sdist git clone" $(BIN)/python -m pytest tests/system/programs/test_first_hour.py $(ARGS)

test-kafka: $(VENV)/.dev ## The broker tests on another version of Kafka: KAFKA=3.6.2; with ZooKeeper before 3.6.
	DWCP_TEST_KAFKA=$(KAFKA) $(BIN)/python -m pytest tests/system/contracts tests/system/kafka tests/system/smoke $(ARGS)

flakes: $(VENV)/.dev warm-up ## Repeat tests under CPU load, and keep a failure's logs: ARGS="--runs 5 tests/system/link".
	@$(BIN)/python -m tests.soak.flakes $(ARGS)

##@ Containers

docker-images: $(VENV)/.dev ## Build the images dwcp-node and dwcp-kafka; ARGS=kafka for one.
	@$(BIN)/python -m tests.harness.containers.images $(ARGS)

docker-check: $(VENV)/.dev ## Check every file in docker/, also with compose if it is installed.
	$(BIN)/python -m pytest tests/repository/test_docker_files.py -rs $(ARGS)

test-containers: export DOCKER_HOST ?= $(addprefix unix://,$(wildcard /var/run/docker.sock))
test-containers: $(VENV)/.dev ## Build both images; run the pytest fixture and compose's three regions on them.
	$(BIN)/python -m pytest tests/system/containers -m "" -rs $(ARGS)

##@ Simulation and fuzzing

simulate: $(VENV)/.dev ## A federation on a virtual network: ARGS="--schedules 200 --seed 1 --json".
	@$(BIN)/python -m tests.soak.simulation $(ARGS)

simulate-gossip: $(VENV)/.dev ## Random graphs of 3 to 30 regions with cut links: ARGS="--schedules 28".
	@$(BIN)/python -m tests.harness.simulated.topology $(ARGS)

consensus: $(VENV)/.dev ## Clients of a simulated group under faults: ARGS="--schedules 20000 --rules --json".
	@$(BIN)/python -m tests.soak.consensus $(ARGS)

mutants: $(VENV)/.dev ## Break the cores in named ways; the simulation has to notice each.
	@$(BIN)/python -m tests.soak.simulation --mutants $(ARGS)

fuzz: $(VENV)/.dev ## Damage encoded units: ARGS="--count 10000000 --jobs 2 --json".
	@$(BIN)/python -m tests.soak.fuzz $(ARGS)

fuzz-frames: $(VENV)/.dev ## Hostile frames against the link parsers: ARGS="--count 10000000 --json".
	@$(BIN)/python -m tests.soak.fuzz.frames $(ARGS)

fuzz-kernel: $(VENV)/.dev ## Damaged input against the compiled kernels, under sanitizers: ARGS="--kernel keyed".
	@$(BIN)/python -m tests.soak.fuzz.kernel $(ARGS)

##@ Faults on real Kafka

kills: $(VENV)/.dev ## Kill nodes and brokers under load: ARGS="--kills 100 --seed 1 --json".
	@$(BIN)/python -m tests.soak.kills $(ARGS)

kills-counts: $(VENV)/.dev ## Counters and sets of three regions under faults: ARGS="--kills 20 --json".
	@$(BIN)/python -m tests.soak.kills.counts $(ARGS)

kills-leaders: $(VENV)/.dev ## The mirror on three brokers whose leaders die: ARGS="--kills 20 --seed 1 --json".
	@$(BIN)/python -m tests.soak.kills.leaders $(ARGS)

kills-hosts: $(VENV)/.dev ## 1,000 hosts behind nginx while nodes and brokers restart: ARGS="--kill --json".
	@PYTHONPATH=clients/python $(BIN)/python -m tests.soak.kills.hosts $(ARGS)

bench-outages: $(VENV)/.dev ## How long clients wait when a node or broker is lost: ARGS="--row node-stop --json".
	@PYTHONPATH=clients/python $(BIN)/python -m tests.soak.kills.hosts --table $(ARGS)

kills-replicas: $(VENV)/.dev ## Stall of other partitions when one loses its replicas: ARGS="--replicas 1 --json".
	@$(BIN)/python -m tests.soak.kills.replicas $(ARGS)

kills-guests: $(VENV)/.dev ## A running guest moves while nodes die and the link is cut: ARGS="--rounds 20 --json".
	@$(BIN)/python -m benchmarks.guest_kills $(ARGS)

consensus-kills: $(VENV)/.dev ## The same on three real brokers and nodes: ARGS="--seconds 600 --seed 1 --json".
	@$(BIN)/python -m tests.soak.consensus.kills $(ARGS)

mirror-faults: $(VENV)/.dev ## What operators do to mirrored topics, on real Kafka: ARGS="--sequences 200 --json".
	@$(BIN)/python -m tests.soak.mirror_faults $(ARGS)

takeover: $(VENV)/.dev ## Take over from a stopped and a killed MirrorMaker 2 at 500 records/s: ARGS=--json.
	@$(BIN)/python -m tests.soak.mirror_faults.takeover $(ARGS)

##@ Benchmarks

targets: $(VENV)/.dev ## NovaCron's targets: definition, measured, met or missed; 20 minutes.
	@$(BIN)/python -m benchmarks.targets $(ARGS)

bench: $(VENV)/.dev ## Profile the cost of one state change.
	@$(BIN)/python -m benchmarks.change_cost $(ARGS)

bench-state: $(VENV)/.dev $(VENV)/.kernel ## A fleet through two regions, beside Quix Streams: ARGS="--shapes put --fleets 20000".
	@$(BIN)/python -m benchmarks.state_rates fleet $(ARGS)

bench-overloads: $(VENV)/.dev $(VENV)/.kernel ## All features while one is overloaded: ARGS="readers burst --json".
	@PYTHONPATH=clients/python $(BIN)/python -m benchmarks.overloads $(ARGS)

bench-edge: $(VENV)/.dev $(VENV)/.kernel ## A region behind NAT, in network namespaces; needs root: ARGS="faults --json".
	@PYTHONPATH=clients/python $(BIN)/python -m benchmarks.edge $(ARGS)

bench-gossip: $(VENV)/.dev ## Convergence time and bytes by region count: ARGS="--regions 5 --json".
	@$(BIN)/python -m benchmarks.gossip $(ARGS)

bench-link: $(VENV)/.dev ## Links beside raw sockets and iperf3: ARGS="--quick --json".
	@$(BIN)/python -m benchmarks.link $(ARGS)

bench-hde: $(VENV)/.dev ## Bytes and speed of the encodings: ARGS="--input documents.jsonl --json".
	@$(BIN)/python -m benchmarks.hde $(ARGS)

bench-restart: $(VENV)/.dev ## What a restart costs, by entities and by length of the log.
	@$(BIN)/python -m benchmarks.restart $(ARGS)

bench-consensus: $(VENV)/.dev ## Delay of a put and of a linearizable read beside a plain produce; ARGS=--locks beside etcd.
	@$(BIN)/python -m benchmarks.consensus_delay $(ARGS)

bench-logs: $(VENV)/.dev ## Appends to a service log beside the last release; ARGS=age or ARGS=snapshot for its size.
	@$(BIN)/python -m benchmarks.service_logs $(ARGS)

bench-cut: $(VENV)/.dev ## A region cut off for a minute under load: memory, delays, catching up.
	@$(BIN)/python -m benchmarks.cut $(ARGS)

bench-placement: $(VENV)/.dev ## Bytes across the WAN by our placement and by others: ARGS="--only load".
	@$(BIN)/python -m benchmarks.placement $(ARGS)

bench-verify: $(VENV)/.dev ## Bytes to find and repair one value in 100,000 entities.
	@$(BIN)/python -m benchmarks.verify $(ARGS)

bench-move: $(VENV)/.dev ## Moving an image beside rsync, and a guest beside QEMU: ARGS="--only guest-root --json".
	@$(BIN)/python -m benchmarks.move $(ARGS)

bench-mm2: $(VENV)/.dev ## Copying topics, beside MirrorMaker 2: ARGS="shapes --json".
	@$(BIN)/python -m benchmarks.mm2 $(ARGS)

bench-failover: $(VENV)/.dev ## Consumers change region, beside MirrorMaker 2: ARGS="--only DWCP --json".
	@$(BIN)/python -m benchmarks.failover $(ARGS)

##@ Maintenance

warm-up: $(VENV)/.quick-tests ## Fetch Kafka and archive its classes once, so that brokers start faster.
	@$(BIN)/python -m connectors.embedded.warm_up

lock: $(VENV)/.dev ## Install the newest versions that pyproject.toml allows, and write them down.
	$(BIN)/python -m pip install --upgrade --upgrade-strategy eager --editable '.[dev]'
	$(BIN)/python -m pip freeze --exclude-editable | grep -v ^certifi > requirements.lock # authorities: always the newest

clean: ## Remove the environment and all caches of this folder.
	rm -rf $(VENV) .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache dist

help: ## Show this help.
	@awk -F ':.*## ' '/^##@ / { print gap substr($$0, 5); gap = "\n" } \
		/^[a-z0-9-]+:.*## / { printf "  %-17s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# Other Pythons lack wheels of the locked packages, so pip would compile for minutes and then fail.
DESCRIBE_PYTHON := import platform, sysconfig; \
	print(("free-threaded " if sysconfig.get_config_var("Py_GIL_DISABLED") else "") \
	+ platform.python_implementation() + " " + platform.python_version())

# One stamp for each set of packages, so that `make demo` and `make test` install only what they run.
$(VENV)/.runtime: pyproject.toml requirements.lock
	@found=$$($(PYTHON) -c '$(DESCRIBE_PYTHON)'); case "$$found" in "CPython 3.1"[1-4].*) ;; *) \
		echo "DWCP needs CPython 3.11 to 3.14, but $(PYTHON) is $${found:-not available}." >&2; \
		echo "Choose another: make PYTHON=python3.13 $(MAKECMDGOALS)" >&2; exit 1;; esac
	@echo "installing into $(VENV) ..."
	@$(PYTHON) -m venv $(VENV)
	@$(INSTALL) .
	@touch $@

# pip hides what the build says, and need not run again when only the C has changed.
$(VENV)/.kernel: $(VENV)/.runtime $(shell find connectors schemas transport -name compiled.c)
	@! $(BIN)/python -m connectors.kernel.compiler || touch $@

$(VENV)/.quick-tests: $(VENV)/.runtime | $(VENV)/.kernel
	@echo "installing test tools into $(VENV) ..."
	@$(INSTALL) '.[quick-tests]'
	@touch $@

$(VENV)/.dev: $(VENV)/.quick-tests
	@echo "installing linters and optional parts into $(VENV) ..."
	@$(INSTALL) '.[dev]'
	@# gssapi is built from source, quickest without optimising; its tests skip if it is missing.
	@! command -v krb5-config >/dev/null || CFLAGS=-O0 $(INSTALL) '.[kerberos]' || true
	@touch $@
