# Everything happens in .venv, made on first use (make PYTHON=python3.12 chooses its interpreter).
# Installing again happens only when pyproject.toml or constraints.txt has changed. It compiles, too:
# where Python may not write what it compiles, each start would do that again. Below make, it may.
unexport PYTHONDONTWRITEBYTECODE

# By default, the first supported Python that was built with PGO: it is faster. Otherwise the first
# supported one. rocksdict has no wheel for later ones.
SUPPORTED := >=3.11,<3.15
IS_SUPPORTED := import ensurepip, sys; assert (3, 11) <= sys.version_info < (3, 15)
IS_FAST := $(IS_SUPPORTED); import restate_node; assert restate_node.is_python_optimized()
PYTHON ?= $(shell for check in '$(IS_FAST)' '$(IS_SUPPORTED)'; do \
    for python in python3 python3.14 python3.13 python3.12 python3.11 /usr/bin/python3; \
    do $$python -B -c "$$check" 2> /dev/null && echo $$python && exit; done; done; echo python3)
VENV := .venv
BIN := $(VENV)/bin
BASE_DIR ?= cluster-data
SEEDS ?= 50
MINUTES ?= 5
N ?= 1
# More workers than cores, because tests of real processes often wait. Most of those are medium.
QUICK_EXTRA_WORKERS := 1
EXTRA_WORKERS = $(if $(filter test-medium,$@),2,$(QUICK_EXTRA_WORKERS))
WORKERS ?= $(shell expr $$(nproc 2> /dev/null || getconf _NPROCESSORS_ONLN) + $(EXTRA_WORKERS))
ARGS ?=
COVERED ?= restate_node
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt
UV_INSTALL := $(BIN)/uv pip install --quiet --python $(BIN)/python --compile-bytecode --constraint constraints.txt

.DEFAULT_GOAL := help
.PHONY: help install dev run node cluster check check-decisions check-rules lint style lock types test test-quick test-sources test-medium test-ci test-slow test-mutation test-long coverage sim chaos bench protos config docs screenshots dist audit clean

help: ## show this list
	@sed -n 's/^\([a-z][a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 20

run: $(VENV)/installed ## one node with all roles and no configuration, data in ./restate-data
	@exec $(BIN)/restate-node $(ARGS)

cluster: $(VENV)/installed ## three nodes on this machine, data in ./cluster-data; Ctrl-C stops them
	@exec $(BIN)/python -m restate_node.node.local_cluster --base-dir $(BASE_DIR) $(ARGS)

node: $(VENV)/installed ## one of these three again, after it was killed: make node N=2
	@exec $(BIN)/restate-node --config config/three-nodes/node-$(N).toml --base-dir $(BASE_DIR) $(ARGS)

test: style ## before a commit, in five to ten minutes: lint, types, layers, quick tests
ifeq ($(ARGS),)
	@$(MAKE) --no-print-directory -j2 test-quick test-sources
else
	@$(MAKE) --no-print-directory lint types
	$(PYTEST) $(ARGS)
endif

# A test that hangs prints its stack, and ends its run.
PYTEST := $(BIN)/pytest -o faulthandler_timeout=300
ON_ALL_CORES = -n $(WORKERS) --dist loadfile --no-loadscope-reorder --max-worker-restart=0 --durations=10

# A command that runs beside another one prints when it is done.
quietly = said=$$($(1) 2>&1); code=$$?; echo "$$said"; exit $$code

QUICK := -m 'not medium and not slow'

test-quick:
	$(PYTEST) $(ON_ALL_CORES) $(QUICK) --ignore=tests/conventions

# tests/conventions has its own process: its syntax trees would make each garbage collection of other tests slow.
test-sources:
	@$(call quietly,{ $(BIN)/lint-imports && $(BIN)/pyright && $(PYTEST) $(QUICK) tests/conventions; })

test-medium: $(VENV)/installed-dev ## seeds, faults and browser tests above a second; .ci/run runs these, too
	$(PYTEST) $(ON_ALL_CORES) -m 'medium and not slow' $(ARGS)

# The medium tests often wait, so the other two run beside them, one after the other.
test-ci: style
	@$(MAKE) --no-print-directory --keep-going -j2 test-medium test-sources test-quick QUICK_EXTRA_WORKERS=0

check: $(VENV)/installed-dev ## in under a minute: style, layers, types of changed files, tests of types, bytes and decisions
	@$(MAKE) --no-print-directory -j2 check-decisions check-rules

check-decisions:
	@$(call quietly,$(PYTEST) $(QUICK) tests/types tests/wire tests/protocol)

# The changes since the last push, or else since the last commit.
CHANGED = $(wildcard $(shell { git diff --name-only @{upstream} || git diff --name-only HEAD; \
    git ls-files --others --exclude-standard; } 2> /dev/null | grep -E '^(restate_node|benchmarks)/.*\.py$$' | grep -v /pb/))

check-rules: style
	$(if $(CHANGED),$(BIN)/pyright $(CHANGED))
	@$(call quietly,$(PYTEST) $(QUICK) tests/conventions)

test-slow: $(VENV)/installed-docs ## tests that take more than a few seconds
	$(BIN)/pytest -m slow $(ARGS)

test-mutation: $(VENV)/installed-dev ## plant faults in the durable drivers, for one module: ARGS=bifrost.appender
	@exec $(BIN)/python -m tests.mutation $(ARGS)

test-long: $(VENV)/installed-docs ## slow tests, seeds, mutants and chaos; resumes: make test-long SEEDS=200 MINUTES=30
	@exec $(BIN)/python -m tests.long_run --seeds $(SEEDS) --minutes $(MINUTES) $(ARGS)

coverage: $(VENV)/installed-dev ## branch coverage of the quick and medium tests: make coverage COVERED=restate_node/protocol
	$(BIN)/pytest -n $(WORKERS) --dist loadfile $(COVERED:%=--cov=%) --cov-report term:skip-covered \
	    --cov-report html:build/coverage/html --cov-report json:build/coverage/coverage.json $(ARGS)

sim: $(VENV)/installed-dev ## all simulators, two seeds at a time: make sim SEEDS=200
	$(BIN)/python -m restate_node.sim all --seeds 1-$(SEEDS) $(ARGS)

chaos: $(VENV)/installed-dev ## three real nodes with faults, under a checked load: make chaos MINUTES=30 SEED=7
	@exec $(BIN)/python -m tests.chaos --minutes $(MINUTES) $(if $(SEED),--seed $(SEED)) $(ARGS)

bench: $(VENV)/installed-dev ## append throughput of three nodes; first installs the packages of make dev
	$(BIN)/python -m benchmarks.append $(ARGS)

lint: style ## style, format, layers
	$(BIN)/lint-imports

style: $(VENV)/installed-dev
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: $(VENV)/installed-dev ## pyright, strict
	$(BIN)/pyright

protos: $(VENV)/installed-dev ## generate restate_node/wire/pb again
	$(BIN)/python protos/generate.py

config: $(VENV)/installed ## write the example file, its schema and the generated pages of the manual again
	$(BIN)/python -m restate_node.node.config.files
	$(BIN)/python docs/generate.py
	$(BIN)/python docs/dashboard.py

docs: $(VENV)/installed-docs ## build the documentation site into build/docs/site
	$(BIN)/python docs/build_site.py
	@echo "To read it: python3 -m http.server --bind 127.0.0.1 --directory build/docs/site"

lock: $(VENV)/installed-dev ## write constraints.txt again; ARGS=--upgrade takes the newest versions
	$(BIN)/uv pip compile --quiet --universal --python-version 3.11 --all-extras --no-annotate --no-header \
	    --output-file constraints.txt pyproject.toml $(ARGS)

screenshots: $(VENV)/installed-dev ## take the pictures of docs/operating/web-ui.md again; needs Chromium
	$(BIN)/python -m tests.web_ui.screenshots $(ARGS)

# The wheels come from the source archive, which proves that it is complete.
dist: $(VENV)/installed-dev ## build the source archive and the wheels of both distributions into dist, and check them
	rm -rf dist build/source && mkdir -p build/source
	$(BIN)/uv build --quiet --python $(BIN)/python
	tar -xf dist/*.tar.gz -C build/source --strip-components 1
	$(BIN)/uv build --quiet --python $(BIN)/python --wheel --out-dir dist build/source/config/slim
	rm -rf build/source
	$(BIN)/uv tool run --quiet twine check --strict dist/*

audit: $(VENV)/installed-dev ## look for known vulnerabilities in the versions of constraints.txt
	$(BIN)/uv tool run --quiet pip-audit --no-deps --disable-pip --requirement constraints.txt

install: $(VENV)/installed ## what a node needs, into .venv

dev: $(VENV)/installed-dev ## what tests need, into .venv

clean: ## forget .venv; data directories stay
	rm -rf $(VENV) build dist restate_node.egg-info config/slim/build config/slim/*.egg-info

# With a Python that is too new, uv finds or downloads a supported one.
$(VENV)/created:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { $(NO_PYTHON); }
	@if $(PYTHON) -c '$(IS_SUPPORTED)' 2> /dev/null; then $(PYTHON) -m venv $(VENV); else \
	    $(PYTHON) -m venv build/uv && build/uv/bin/pip install --quiet --constraint constraints.txt uv && \
	    build/uv/bin/uv venv --quiet --seed --no-project --python '$(SUPPORTED)' $(VENV) || { $(NO_PYTHON); }; fi
	@touch $@

NO_PYTHON = echo "a node needs Python 3.11 to 3.14: install one and name it, as in make run PYTHON=python3.14" >&2; exit 1

$(VENV)/installed: pyproject.toml constraints.txt | $(VENV)/created
	$(PIP_INSTALL) --editable .
	@$(BIN)/python -m compileall -q -j0 restate_node
	@touch $@

# uv is several times as fast, but it does not read the settings of pip, such as a mirror.
$(VENV)/installed-dev: pyproject.toml constraints.txt | $(VENV)/created
	@echo "Installing the packages for tests and benchmarks into $(VENV). The first time takes a few minutes." >&2
	$(PIP_INSTALL) uv
	$(UV_INSTALL) --editable '.[dev]' || $(PIP_INSTALL) --editable '.[dev]'
	@$(BIN)/python -m compileall -q -j0 restate_node
	@touch $@ $(VENV)/installed

$(VENV)/installed-docs: $(VENV)/installed-dev
	$(UV_INSTALL) --editable '.[docs]' || $(PIP_INSTALL) --editable '.[docs]'
	@touch $@
