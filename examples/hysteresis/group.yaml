name: hysteresis
pipelines:
  - name: rule
    source_file: rule.vpl
