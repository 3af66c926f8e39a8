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
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases, which they take from the history
      - run: .ci/run

  test-long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      # An interrupted run still prints its table, so stop it before the job's limit.
      - run: timeout 340m .ci/run test-long SEEDS=200 MINUTES=30
      - uses: actions/upload-artifact@v6
        if: always()
        with:
          name: logs
          path: build/test-long
