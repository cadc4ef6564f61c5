name: first-rule
pipelines:
  - name: rule
    source_file: rule.vpl
