name: three-failures
pipelines:
  - name: rule
    source_file: rule.vpl
