name: operating-hours
pipelines:
  - name: rule
    source_file: rule.vpl
