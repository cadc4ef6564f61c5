name: site-total
pipelines:
  - name: rule
    source_file: rule.vpl
