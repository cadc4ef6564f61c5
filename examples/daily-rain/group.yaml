name: daily-rain
pipelines:
  - name: rule
    source_file: rule.vpl
