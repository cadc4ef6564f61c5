name: tariffs
pipelines:
  - name: rule
    source_file: rule.vpl
