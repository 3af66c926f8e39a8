name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    env:
      PYTHON: python${{ matrix.python }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases, which they take from the history
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - if: matrix.python != '3.11' # the work of a call is recorded, and compared, on one Python
        run: echo PYTEST_ADDOPTS=--deselect=tests/benchmarks/test_benchmark_work.py::test_no_count_has_risen >> "$GITHUB_ENV"
      - run: PATH="$PATH:$CONDA/condabin" .ci/run # conda installs the S3 server

  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        machine: [macos-15, macos-15-intel]
    env:
      PYTHON: python3.13
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make bench ARGS="--case 64 --seconds 1 --rounds 1"
      - run: CI= make test # tests of what only Linux has are skipped

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15" # runs workers, while make chooses an older one for the node
      - run: make dist docs
      - run: make test-slow ARGS=tests/manual/test_three_sizes.py
        env:
          WORKER_PYTHON: python3.15

  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: docker build -f docker/Dockerfile -t restate-node .
      - run: docker run --detach --name node restate-node
      - run: docker exec node restatectl doctor --wait 2m
      - run: docker exec node restatectl docs install

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RESTATECTL: docker compose -f docker/compose.yml exec -T restate-1 restatectl
    steps:
      - uses: actions/checkout@v5
      - run: docker compose -f docker/compose.yml up --build --wait
      - run: $RESTATECTL doctor --wait 2m
      - run: $RESTATECTL snapshots create-snapshot all --trim-log
      - run: docker compose -f docker/compose.yml down
      - run: docker compose -f docker/compose.yml up --build --wait
      - run: $RESTATECTL doctor --wait 2m
      - run: $RESTATECTL snapshots verify
      - run: docker compose -f docker/compose.yml down --volumes
      - run: ENGINE=docker docker/try.sh
      - run: docker compose -f docker/compose.yml logs --tail 100
        if: failure()

  kubernetes:
    runs-on: ubuntu-24.04 # has kind and kubectl
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v5
      - run: docker build -f docker/Dockerfile -t localhost/restate-node:test .
      - run: docker build -f tests/deploying/kubelet/Dockerfile -t localhost/ledger:test .
      - run: kind create cluster --wait 5m
      - run: kind load docker-image localhost/restate-node:test localhost/ledger:test
      - run: make install
      - run: .venv/bin/python tests/deploying/kubelet/operations.py kind-kind
      - run: kubectl -n restate logs --selector app.kubernetes.io/name=restate --prefix --tail 200
        if: failure()

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
      - run: make audit

  test-long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        only: [slow, programs, seeds, mutants, mutation, chaos] # together, they exceed the limit of one job
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11" # has recorded counts
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: echo madvise | sudo tee /sys/kernel/mm/transparent_hugepage/enabled
      - run: sudo git config --system --add safe.directory "$PWD"
      # The tests of power loss need root. Root in a user namespace cannot enter a private home.
      - run: chmod o+x "$HOME"
      # An interrupted run still prints its table, so stop it before the job's limit.
      - run: sudo env "PATH=$PATH:$CONDA/condabin" PYTHON=python3.11 timeout 340m .ci/run test-long SEEDS=200 MINUTES=30 ARGS=${{ matrix.only }}
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: logs-${{ matrix.only }}
          path: build/test-long
