{{- if .Values.serviceMonitor.enabled }}
{{- range $component, $port := dict "coordinator" "http" "worker" "metrics" }}
{{- $scheme := include "perun.scheme" (list $ $component) }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}-{{ $component }}
  labels:
    {{- include "perun.selector" $ | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "perun.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  endpoints:
    - port: {{ $port }}
      path: /metrics
      scheme: {{ $scheme }}
      interval: {{ $.Values.serviceMonitor.interval }}
      relabelings:  # The alert rules and the Grafana dashboard in docker/monitoring use these job names.
        - { targetLabel: job, replacement: {{ $component }}s }
      {{- if eq $scheme "https" }}
      tlsConfig:
        serverName: {{ $.Release.Name }}
        ca: { secret: { name: {{ $.Values.tls.secretName | quote }}, key: ca.crt } }
        {{- if eq $.Values.tls.clientAuth "required" }}
        cert: { secret: { name: {{ $.Values.tls.secretName | quote }}, key: tls.crt } }
        keySecret: { name: {{ $.Values.tls.secretName | quote }}, key: tls.key }
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
