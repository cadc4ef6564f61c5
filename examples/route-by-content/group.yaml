name: route-by-content
pipelines:
  - name: rule
    source_file: rule.vpl
