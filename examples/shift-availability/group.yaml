name: shift-availability
pipelines:
  - name: rule
    source_file: rule.vpl
