name: energy-today
pipelines:
  - name: rule
    source_file: rule.vpl
