name: hourly-average
pipelines:
  - name: rule
    source_file: rule.vpl
