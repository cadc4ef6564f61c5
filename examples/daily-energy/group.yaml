name: daily-energy
pipelines:
  - name: rule
    source_file: rule.vpl
