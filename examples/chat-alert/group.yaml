name: chat-alert
pipelines:
  - name: rule
    source_file: rule.vpl
