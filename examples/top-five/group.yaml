name: top-five
pipelines:
  - name: rule
    source_file: rule.vpl
