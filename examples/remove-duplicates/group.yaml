name: remove-duplicates
pipelines:
  - name: rule
    source_file: rule.vpl
