name: missing-response
pipelines:
  - name: rule
    source_file: rule.vpl
