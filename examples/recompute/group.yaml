name: recompute
pipelines:
  - name: rule
    source_file: rule.vpl
