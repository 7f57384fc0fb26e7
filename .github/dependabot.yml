version: 2
updates:
  # The remaining modules pin the Kubernetes components that the tests run, and are updated by hand.
  - package-ecosystem: gomod
    directories: [/, /e2e, /e2e/kubernetes]
    schedule: {interval: weekly}
    groups:
      go: {patterns: ["*"]}
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: monthly}
    groups:
      actions: {patterns: ["*"]}
  - package-ecosystem: docker
    directory: /deploy
    schedule: {interval: monthly}
  - package-ecosystem: pip
    directories: [/deploy/python, /deploy/site]
    schedule: {interval: monthly}
    versioning-strategy: increase-if-necessary
    groups:
      python: {patterns: ["*"]}
