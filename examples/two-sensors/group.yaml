name: two-sensors
pipelines:
  - name: rule
    source_file: rule.vpl
