name: scheduled-command
pipelines:
  - name: rule
    source_file: rule.vpl
