name: site-wide-value
pipelines:
  - name: rule
    source_file: rule.vpl
