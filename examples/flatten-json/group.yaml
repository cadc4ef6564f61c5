name: flatten-json
pipelines:
  - name: rule
    source_file: rule.vpl
