name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        targets: [e2e-kubernetes, e2e-controller, test-console, e2e-upgrade, e2e-alerts, e2e-combinations, e2e-eviction, e2e-month, e2e-overload, conformance, e2e-kernels, e2e-frameworks, soak, race-all, fuzz, test-places, test-python-latest]
    uses: ./.github/workflows/suite.yaml
    with:
      targets: ${{ matrix.targets }}
      slow: true
