name: lorawan
pipelines:
  - name: rule
    source_file: rule.vpl
