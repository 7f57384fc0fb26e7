version: "2"

run:
  build-tags:
    [alerts, apiserver, browser, combinations, conformance, frameworks, kernels, month, overload, simulation, upgrade]

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable: [funlen, gochecknoinits, godox, lll, misspell, revive]
  settings:
    funlen: {lines: 80, statements: -1}
    lll: {line-length: 120, tab-width: 4}
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022] # revive checks comments
    revive:
      rules:
        - name: exported
          arguments: [disableStutteringCheck]
        - name: package-comments
  exclusions:
    presets: [std-error-handling]
    rules:
      - path: _test\.go
        linters: [errcheck, funlen, lll]
      - source: '`(name|json):"|// \+kubebuilder:' # struct tags and markers cannot be wrapped
        linters: [lll]
      # Older files, each exempt from the linter that has findings in it. Do not add to this list.
      - {linters: [errcheck], path: '^e2e/demo/ranges\.go$'}
      - {linters: [errcheck], path: '^e2e/load/load\.go$'}
      - {linters: [lll], path: '^e2e/bench/(checkpoint|checkpointkills|distant|job|loaderserver|main)\.go$'}
      - {linters: [lll], path: '^e2e/bench/(proportionsrun|reader|records|rivals|rivalsrun|scale)\.go$'}
      - {linters: [lll], path: '^e2e/bench/(slowedbroadcast|training|trainingrun|zones)\.go$'}
      - {linters: [lll], path: '^e2e/cage/(cage|memory|process)\.go$'}
      - {linters: [lll], path: '^e2e/cluster/(fill|flood|node)\.go$'}
      - {linters: [lll], path: '^e2e/csi/csi\.go$'}
      - {linters: [lll], path: '^e2e/dataset/dataset\.go$'}
      - {linters: [lll], path: '^e2e/demo/(cluster|table)\.go$'}
      - {linters: [lll], path: '^e2e/faulty/faulty\.go$'}
      - {linters: [lll], path: '^e2e/kubernetes/chart/chart\.go$'}
      - {linters: [lll], path: '^e2e/kubernetes/image/main\.go$'}
      - {linters: [lll], path: '^e2e/load/scenario\.go$'}
      - {linters: [lll], path: '^e2e/origin/gateway\.go$'}
      - {linters: [staticcheck], path: '^e2e/kubernetes/chart/chart\.go$'}
      - {linters: [staticcheck], path: '^e2e/origin/counter\.go$'}
      - {linters: [unused], path: '^e2e/bench/(main|read)\.go$'}

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
