name: home-assistant
pipelines:
  - name: rule
    source_file: rule.vpl
