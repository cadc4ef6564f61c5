name: peak-power
pipelines:
  - name: rule
    source_file: rule.vpl
