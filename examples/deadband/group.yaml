name: deadband
pipelines:
  - name: rule
    source_file: rule.vpl
