name: machine-state
pipelines:
  - name: rule
    source_file: rule.vpl
