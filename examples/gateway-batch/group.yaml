name: gateway-batch
pipelines:
  - name: rule
    source_file: rule.vpl
