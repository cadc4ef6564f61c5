name: rising-values
pipelines:
  - name: rule
    source_file: rule.vpl
