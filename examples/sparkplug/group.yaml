name: sparkplug
pipelines:
  - name: rule
    source_file: rule.vpl
