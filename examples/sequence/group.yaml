name: sequence
pipelines:
  - name: rule
    source_file: rule.vpl
