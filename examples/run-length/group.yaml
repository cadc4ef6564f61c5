name: run-length
pipelines:
  - name: rule
    source_file: rule.vpl
