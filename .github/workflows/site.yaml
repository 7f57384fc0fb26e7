# Builds the documentation site, and publishes it from main. In the repository's settings, the source of Pages must be
# "GitHub Actions".
name: Site

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency: site-${{ github.ref }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/cache@v5
        with:
          path: .cache
          key: site ${{ hashFiles('Makefile', '.python-version', 'deploy/site/requirements.txt') }}
      - run: make site
      - uses: actions/upload-pages-artifact@v4
        with: {path: bin/site/html}

  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
