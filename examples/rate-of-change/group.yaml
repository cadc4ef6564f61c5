name: rate-of-change
pipelines:
  - name: rule
    source_file: rule.vpl
