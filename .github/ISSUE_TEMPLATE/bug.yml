name: Bug report
description: Something fails, is slow, or differs from the documentation
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        This report is public, so remove any credentials and private names from it.
        For a vulnerability, use **Security > Report a vulnerability** instead.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Give the commands or the manifest, what you expected, and what you saw.
    validations: {required: true}
  - type: textarea
    id: doctor
    attributes:
      label: Output of shardwell doctor
      description: >-
        Run `shardwell doctor URI` on the affected machine, with `--writable` if a save failed.
        On Kubernetes, run `kubectl -n shardwell exec POD -- shardwell doctor URI` with the daemon's Pod on that node.
      render: text
    validations: {required: true}
  - type: input
    id: environment
    attributes:
      label: Version and environment
      description: The output of `shardwell version`, the object store, the number of nodes, and how you installed them.
    validations: {required: true}
  - type: textarea
    id: logs
    attributes:
      label: Status and logs
      description: The output of `shardwell status`, and the daemon's log from the time of the problem.
      render: text
