name: convert-units
pipelines:
  - name: rule
    source_file: rule.vpl
