name: csv-limits
pipelines:
  - name: rule
    source_file: rule.vpl
