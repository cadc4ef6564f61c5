name: weekday-target
pipelines:
  - name: rule
    source_file: rule.vpl
