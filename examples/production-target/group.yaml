name: production-target
pipelines:
  - name: rule
    source_file: rule.vpl
