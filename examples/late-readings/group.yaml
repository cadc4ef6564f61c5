name: late-readings
pipelines:
  - name: rule
    source_file: rule.vpl
