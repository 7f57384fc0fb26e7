version: "2"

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

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
